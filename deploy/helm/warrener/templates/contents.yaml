{{- /* The gateways have a volume of their own, because jobs can write to that of the workers. */}}
{{- if not (or .Values.contents.existingClaim .Values.storage.url) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "warrener.metadata" (list . "contents") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: {{ .Values.contents.accessModes | default .Values.volume.accessModes | default (list "ReadWriteMany") | toJson }}
  {{- with .Values.contents.storageClass | default .Values.volume.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ quote .Values.contents.size }}}
{{- end }}
