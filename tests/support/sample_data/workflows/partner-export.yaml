workflow: partner-export
description: Sends yesterday's orders to the logistics partner.
tasks:
  extract: {call: {function: warehouse.extract, args: {table: orders, day: yesterday}}}
  send:
    needs: [extract]
    retries: {count: 5, delay: 12h, max_delay: 1d}
    call: {function: warehouse.send, args: {recipient: sftp.partner.example.com}}
