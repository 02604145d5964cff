{{ include "warrener.workload" (dict
  "root" .
  "component" "scheduler"
  "values" .Values.scheduler
  "args" (list "serve" "scheduler")
  "settings" (dict "worker" "$(POD_NAME)")
  "keys" (list "submit.key" "claims.key" "dispatch.key" "dispatch.pub")
  "uses" (list "broker" "database")
) }}
