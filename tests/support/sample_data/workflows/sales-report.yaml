workflow: sales-report
description: Renders the reports of each day that has been loaded.
params: {day: {type: string}}
on: {datasets: [sales/*], params: {day: "{{ partition }}"}}
tasks:
  render:
    for_each: [revenue, refunds, regions]
    call: {function: warehouse.render, args: {report: "{{ item }}", day: "{{ params.day }}"}}
    produces: ["reports/{{ params.day }}"]
