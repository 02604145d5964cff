workflow: upload
schedule: {cron: 0 5 * * *, until: "2026-01-06T12:00:00", misfire: all}  # One missed night.
tasks:
  show: {inputs: [data.txt, empty.txt], shell: "cat {{ inputs }}"}
