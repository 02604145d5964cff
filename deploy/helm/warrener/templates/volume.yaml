{{- if and (not .Values.volume.existingClaim) (or (not .Values.storage.url) .Values.kubernetes.enabled) }}
{{- $modes := list "ReadWriteMany" }}
{{- if .Values.storage.url }}
  {{- /* The modes of a claim cannot change, so keep them when an installation moves to a bucket. */}}
  {{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (include "warrener.claim" .) }}
  {{- $modes = dig "spec" "accessModes" (list "ReadWriteOnce") $claim }}
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "warrener.metadata" (list . "data") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: {{ .Values.volume.accessModes | default $modes | toJson }}
  {{- with .Values.volume.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ quote .Values.volume.size }}}
{{- end }}
