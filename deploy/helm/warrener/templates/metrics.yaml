apiVersion: v1
kind: Service
metadata:
  {{- include "warrener.metadata" (list . "metrics") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "warrener.selector" . | nindent 4 }}
    warrener/service: "true"
  ports:
    - {name: metrics, port: 9464, targetPort: health}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "warrener.metadata" (list . "metrics") | fromYaml | merge (pick .Values.serviceMonitor "labels" | deepCopy) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "warrener.selector" . | nindent 6 }}
      app.kubernetes.io/component: metrics
  endpoints:
    - port: metrics
      interval: {{ quote .Values.serviceMonitor.interval }}
      relabelings:
        {{- /* The alert rules expect one job for each installation, whose name starts with "warrener". */}}
        - {action: replace, targetLabel: job, replacement: warrener/{{ .Release.Namespace }}/{{ .Release.Name }}}
{{- end }}
