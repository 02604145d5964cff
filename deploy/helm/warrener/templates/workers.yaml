{{- range $group, $values := .Values.workers }}
---
{{ include "warrener.worker" (dict
  "root" $
  "component" (printf "worker-%s" $group)
  "values" $values
  "kinds" $values.kinds
  "settings" (dict "cpus" "$(POD_CPUS)" "memory" "$(POD_MEMORY_MIB)MiB")
  "uses" list
) }}
{{- end }}
