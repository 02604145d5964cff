{{- if or .Values.installation .Values.kubernetes.enabled }}
{{- $text := .Values.installation }}
{{- $file := fromYaml $text }}
{{- with $file.Error }}{{ fail (printf "installation: %s. Use --set-file installation=FILE." .) }}{{ end }}
{{- $server := $file.server | default dict }}
{{- if $server.tls }}{{ fail "installation: the chart cannot use server.tls. Set ingress.tlsSecret instead." }}{{ end }}
{{- if $server.backups }}{{ fail "installation: the chart makes no backups. Remove server.backups, and back up the database, the volume and the keys with your cluster's tools." }}{{ end }}
{{- if ($server.mail).password_file }}{{ fail "installation: the chart cannot read server.mail.password_file. Set mail.existingSecret instead." }}{{ end }}
{{- range $name, $pool := $file.pools }}
{{- if or ($pool).settings (ne (toJson ($pool).hosts) "[]") }}
{{- fail (printf "installation: the chart starts no workers for pools.%s. Remove the pool, or give it `hosts: []` and no settings, and start its workers yourself." $name) }}
{{- end }}
{{- end }}
{{- /* Appending text keeps the line numbers, whereas toYaml would also turn the key `on` into `true`. */}}
{{- if and $file (hasPrefix "{" (trim $text)) }}{{ $text = toYaml $file }}{{ end }}
{{- if .Values.kubernetes.enabled }}
  {{- if not (hasKey $file "targets") }}{{ $text = printf "%s\ntargets: {kubernetes: {}}\n" $text }}{{ end }}
  {{- if not (hasKey ((fromYaml $text).targets | default dict) "kubernetes") }}
    {{- fail "installation: add `kubernetes: {}` to the section `targets`, because jobs can use only the listed targets." }}
  {{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "warrener.metadata" (list . "installation") | nindent 2 }}
data:
  installation.yaml: {{ toJson $text }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "warrener.metadata" (list . "apply") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed,hook-succeeded
spec:
  backoffLimit: 6 # Without --wait, the gateway may not have started yet.
  podFailurePolicy:
    rules:
      - {action: FailJob, onExitCodes: {operator: In, values: [2]}}
  ttlSecondsAfterFinished: 86400
  template:
    {{- include "warrener.pod" (dict
      "root" .
      "component" "apply"
      "values" .Values.migration
      "args" (compact (list "admin" "apply" "/run/secrets/warrener/installation.yaml" (ternary "--yes" "" .Values.confirm)))
      "settings" (dict
        "gateway" (printf "http://%s-gateway:%d" (include "warrener.name" .) (int .Values.service.port))
        "trust_network" true
        "token_file" "/run/secrets/warrener/token"
      )
      "keys" (list "token")
      "uses" (list "installation")
    ) | nindent 4 }}
{{- end }}
