workflow: retry
tasks:
  flaky:
    retries: {count: 1, delay: 1h}
    shell: test "$WARRENER_ATTEMPT" = 2
