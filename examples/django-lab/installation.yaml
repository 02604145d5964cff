# The installation file of the Compose stack for this example. Name it in STACK_INSTALLATION.

users:
  portal: {service_account: true}

projects:
  default:
    members: {portal: submitter}
    keep_other_members: true
