# The installation file of the Compose stack. Copy it, and name the copy as STACK_INSTALLATION in .env.
# Each start applies it. If that would delete anything, confirm it with: STACK_CONFIRM=1 docker compose up

#server:
#  url: http://127.0.0.1:8080 # The address in login links and emails.
#  mail: {server: "smtp://alerts@mail.example.org:587", sender: warrener@example.org, to: [you@example.org]}
#  backups: {keep: 7}

projects:
  default:
    keep_other_members: true
#  genomics:
#    members: {bob: maintainer}
#    quotas: {active_runs: 1000, storage: 200GB}

#settings:
#  run_retention: 90d
