{{- $settings := dict "listen" "http://0.0.0.0:8080" "trust_network" true "token_file" "/run/secrets/warrener/token" }}
{{- $uses := list "broker" "database" "storage" "webhookSecrets" }}
{{- if not .Values.storage.url }}
  {{- $uses = append $uses "contents" }}
  {{- $_ := set $settings "content_dir" "/contents" }}
{{- end }}
{{ include "warrener.workload" (dict
  "root" .
  "component" "gateway"
  "values" .Values.gateway
  "args" (list "serve" "gateway")
  "settings" $settings
  "keys" (list "token")
  "uses" $uses
) }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "warrener.metadata" (list . "gateway") | nindent 2 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "warrener.selector" . | nindent 4 }}
    app.kubernetes.io/component: gateway
  ports:
    - {name: http, port: {{ .Values.service.port }}, targetPort: http}
{{- with .Values.ingress }}
{{- if .enabled }}
{{- $url := include "warrener.publicUrl" $ | urlParse }}
{{- if ne $url.scheme "https" }}{{ fail "For the Ingress, set server.url in the installation file to an https:// URL." }}{{ end }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "warrener.metadata" (list $ "gateway") | nindent 2 }}
  annotations: {{- toYaml .annotations | nindent 4 }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $url.hostname }}]
      {{- with .tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    - host: {{ quote $url.hostname }}
      http:
        paths:
          - path: {{ $url.path | default "/" | quote }}
            pathType: Prefix
            backend:
              service:
                name: {{ include "warrener.name" $ }}-gateway
                port: {name: http}
{{- end }}
{{- end }}
