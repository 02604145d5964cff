apiVersion: batch/v1
kind: Job
metadata:
  {{- include "warrener.metadata" (list . "migration") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 3
  podFailurePolicy:
    rules:
      {{- /* Exit code 2 means that a retry cannot help. */}}
      - {action: FailJob, onExitCodes: {operator: In, values: [2]}}
  ttlSecondsAfterFinished: 86400
  template:
    {{- include "warrener.pod" (dict
      "root" .
      "component" "migration"
      "values" .Values.migration
      "args" (list "admin" "migrate")
      "settings" dict
      "uses" (list "database")
    ) | nindent 4 }}
