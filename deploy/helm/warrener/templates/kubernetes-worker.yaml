{{- with .Values.kubernetes }}
{{- if .enabled }}
{{- $name := printf "%s-kubernetes" (include "warrener.name" $) }}
{{- $account := .serviceAccountName | default $name }}
{{- $namespace := .namespace | default $.Release.Namespace }}
{{- $config := dict "runner_image" (include "warrener.image" $) "image_pull_secrets" $.Values.image.pullSecrets }}
{{- if $.Values.storage.url }}
  {{- $_ := set $config "storage_secret" $.Values.storage.existingSecret }}
{{- else }}
  {{- if ne $namespace $.Release.Namespace }}
    {{- fail "Pods in another namespace cannot mount the release's volume. Set storage.url, or remove kubernetes.namespace." }}
  {{- end }}
  {{- $_ := set $config "volume" (dict "persistentVolumeClaim" (dict "claimName" (include "warrener.claim" $))) }}
  {{- $_ := set $config "volume_path" "/data" }}
{{- end }}
{{- /* This worker always has the volume, because it recognizes its Jobs by its site directory after a restart. */}}
{{ include "warrener.worker" (dict
  "root" $
  "component" "kubernetes"
  "values" (set (deepCopy .) "serviceAccountName" $account)
  "kinds" (list "job" "env:1-2")
  "settings" (dict
    "target" (printf "kubernetes:///%s" $namespace)
    "target_name" "kubernetes"
    "target_config" (mergeOverwrite $config .config)
  )
  "uses" (list "kubernetes" "volume")
) }}
{{- if not .serviceAccountName }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "warrener.metadata" (list $ "kubernetes") | nindent 2 }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "warrener.metadata" (list $ "kubernetes" $namespace) | nindent 2 }}
rules:
  - {apiGroups: [batch], resources: [jobs], verbs: [create, delete, get, list, patch, watch]}
  - {apiGroups: [""], resources: [pods], verbs: [get, list, patch, watch]}
  - {apiGroups: [""], resources: [events], verbs: [list]}
  - {apiGroups: [""], resources: [pods/log], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], verbs: [create, get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "warrener.metadata" (list $ "kubernetes" $namespace) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote $account }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
{{- end }}
