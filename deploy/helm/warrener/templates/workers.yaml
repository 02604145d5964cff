{{- range $pool, $values := .Values.workers }}
---
{{ include "warrener.worker" (dict
  "root" $
  "component" (printf "worker-%s" $pool)
  "values" $values
  "kinds" $values.kinds
  "settings" (dict "cpus" "$(POD_CPUS)" "memory" "$(POD_MEMORY_MIB)MiB")
  "uses" list
) }}
{{- end }}
