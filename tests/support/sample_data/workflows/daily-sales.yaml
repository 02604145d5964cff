workflow: daily-sales
version: "1.8"
description: Loads one day of orders from the shop into the warehouse.
params:
  day: {type: string, pattern: '\d{4}-\d\d-\d\d', description: "The day to load, such as 2026-03-01."}
  currency: {choices: [EUR, USD, GBP, CHF], default: EUR, description: The currency of the source data.}
  full_refresh: {type: boolean, default: false, description: Replace the day instead of merging it.}
schedule:
  cron: "30 2 * * *"
  zone: Europe/Berlin
  params: {day: "{{ previous | date }}"}
tasks:
  extract-orders: {call: {function: warehouse.extract, args: {table: orders, day: "{{ params.day }}"}}}
  extract-customers: {call: {function: warehouse.extract, args: {table: customers, day: "{{ params.day }}"}}}
  extract-refunds: {call: {function: warehouse.extract, args: {table: refunds, day: "{{ params.day }}"}}}
  transform:
    needs: [extract-orders, extract-customers, extract-refunds]
    retries: {count: 1, delay: 100ms}
    call: {function: warehouse.transform, args: {day: "{{ params.day }}", currency: "{{ params.currency }}"}}
  load:
    limits: [warehouse-writers]
    call: {function: warehouse.load, args: {table: fact_sales, rows: "{{ tasks.transform.output.rows }}"}}
    produces:
      - dataset: "sales/{{ params.day }}"
        uri: "postgresql://warehouse.example.org/fact_sales?day={{ params.day }}"
