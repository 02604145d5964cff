workflow: nightly
schedule: {cron: 0 3 * * *, until: 2026-01-07, misfire: all}  # Both nights come after the recording.
tasks:
  report: {inputs: texts/a.txt, shell: "grep two {{ inputs }}"}
