# The installation file of the Compose stack for this example. Name it in STACK_INSTALLATION.

users:
  ada: {}
  portal: {service_account: true}

projects:
  default:
    keep_other_members: true
  screening:
    members: {ada: launcher, portal: launcher}
    quotas: {active_runs: 100, storage: 10GB}
