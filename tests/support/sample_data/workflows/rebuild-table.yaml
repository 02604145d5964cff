workflow: rebuild-table
description: Rebuilds a table of the warehouse from its history.
params: {table: {type: string}}
tasks:
  extract: {call: {function: warehouse.extract, args: {table: "{{ params.table }}", day: all days}}}
  load:
    needs: [extract]
    limits: [warehouse-writers]
    call: {function: warehouse.load, args: {table: "{{ params.table }}", rows: 48000000}}
