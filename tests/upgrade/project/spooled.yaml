workflow: spooled
tasks:
  report:  # The server crashes when its worker has stored this report, and has not sent it yet.
    shell: |
      echo '{"crash_after_spooling": true}' > "$WARRENER_OUTPUT"
      echo only in the spool
