{{- with .Values.kubernetes }}
{{- if .enabled }}
{{- $name := printf "%s-kubernetes" (include "warrener.name" $) }}
{{- $account := .serviceAccountName | default $name }}
{{- $namespace := .namespace | default $.Release.Namespace }}
{{- /* No narrower Role would help, because whoever creates Jobs can mount any Secret of their namespace. */}}
{{- if and (eq $namespace $.Release.Namespace) (not .allowReleaseNamespace) }}
  {{- fail "Set kubernetes.namespace to a separate namespace for the jobs. In the release's namespace, the Kubernetes worker could read the signing keys and the database's URL. To accept that, set kubernetes.allowReleaseNamespace=true." }}
{{- end }}
{{- $values := set (deepCopy .) "serviceAccountName" $account }}
{{- $config := dict "runner_image" (include "warrener.image" $) "image_pull_secrets" $.Values.image.pullSecrets }}
{{- if $.Values.storage.url }}
  {{- $_ := set $config "storage_secret" $.Values.storage.existingSecret }}
  {{- /* With a bucket, `common.settings` may move the site directories of the other workers to a temporary disk. */}}
  {{- $values = mergeOverwrite (dict "settings" (dict "site_root" "/data/site")) $values }}
{{- else }}
  {{- if not (.config).volume }}
    {{- if ne $namespace $.Release.Namespace }}
      {{- fail "Pods in another namespace cannot mount the release's volume claim. Set storage.url, or set kubernetes.config.volume to a volume source with the same files." }}
    {{- end }}
    {{- $_ := set $config "volume" (dict "persistentVolumeClaim" (dict "claimName" (include "warrener.claim" $))) }}
  {{- end }}
  {{- $_ := set $config "volume_path" "/data" }}
{{- end }}
{{- /* This worker always has the volume, because it recognizes its Jobs by its site directory after a restart. */}}
{{ include "warrener.worker" (dict
  "root" $
  "component" "kubernetes"
  "values" $values
  "kinds" (list "job" "env:2")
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
