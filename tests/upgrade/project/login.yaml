workflow: login
tasks:
  connect:
    approve: {}
    env: {TOKEN: secret://token}
    shell: test "$TOKEN" = recorded-password
