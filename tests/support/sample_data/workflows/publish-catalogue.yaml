workflow: publish-catalogue
description: Publishes the product catalogue after a person has checked it.
tasks:
  build: {call: {function: warehouse.render, args: {report: catalogue, day: today}}}
  review:
    needs: [build]
    approve:
      timeout: 30d
      fields: {audience: {choices: [internal, partners, public]}, comment: ""}
  publish: {call: {function: warehouse.render, args: {report: "{{ tasks.review.output.audience }}", day: today}}}
