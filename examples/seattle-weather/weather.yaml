workflow: seattle-weather
description: Summarize four years of Seattle's daily weather in a table and a plot.
publish: [years.csv, months.svg]

tasks:
  split:
    inputs: data/seattle-weather.csv
    outputs: days/{year}.csv
    shell: python3 analyze.py split {{ inputs }} days

  yearly:
    inputs: days/{{ year }}.csv
    outputs: yearly/{{ year }}.csv
    shell: python3 analyze.py yearly {{ inputs }} {{ outputs }}

  monthly:
    inputs: days/{{ year }}.csv
    outputs: monthly/{{ year }}.csv
    shell: python3 analyze.py monthly {{ inputs }} {{ outputs }}

  table:
    inputs: yearly/{{ year }}.csv
    outputs: years.csv
    shell: awk 'NR == 1 || FNR > 1' {{ inputs }} > {{ outputs }}

  plot:
    inputs: monthly/{{ year }}.csv
    outputs: months.svg
    shell: python3 plot.py {{ inputs }} > {{ outputs }}
