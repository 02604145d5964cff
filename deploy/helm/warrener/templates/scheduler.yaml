{{- /* /archive is read-only until a volume is mounted there, so runs are never archived to a Pod's temporary disk. */ -}}
{{ include "warrener.workload" (dict
  "root" .
  "component" "scheduler"
  "values" .Values.scheduler
  "args" (list "serve" "scheduler")
  "settings" (dict "archive" "/archive" "worker" "$(POD_NAME)")
  "keys" (list "submit.key" "claims.key" "dispatch.key" "dispatch.pub")
  "uses" (list "broker" "database")
) }}
