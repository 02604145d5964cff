workflow: weekly-forecast
description: Forecasts next week's demand when the price list has arrived.
schedule: {cron: "0 6 * * MON", zone: America/New_York}
tasks:
  forecast:
    awaits: [{dataset: prices/next-week, timeout: 30d}]
    call: {function: warehouse.render, args: {report: forecast, day: next week}}
