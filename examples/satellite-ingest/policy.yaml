policy:
  classes:
    near-real-time: {priority: 8, deadline: 2h}
    reprocessing: {priority: 2, retries: 3}
