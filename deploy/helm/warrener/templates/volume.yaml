{{- if and (not .Values.volume.existingClaim) (or (not .Values.storage.url) .Values.kubernetes.enabled) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "warrener.metadata" (list . "data") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: {{ .Values.volume.accessModes | default (list (empty .Values.storage.url | ternary "ReadWriteMany" "ReadWriteOnce")) | toJson }}
  {{- with .Values.volume.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ quote .Values.volume.size }}}
{{- end }}
