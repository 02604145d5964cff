{{- /* The seed resolves to all agents, so a new gossip Pod need not wait until the workers find it. */ -}}
{{ include "warrener.workload" (dict
  "root" .
  "component" "gossip"
  "values" .Values.gossip
  "args" (list "serve" "gossip")
  "settings" (dict "seeds" (printf "%s-serf" (include "warrener.name" .)))
  "keys" (list "gossip.key" "dispatch.key" "dispatch.pub")
  "uses" (list "broker" "database" "mail" "serf" "webhookSecrets")
) }}
{{- /* The workers' seed is a Service too. With a list of Pods, scaling this service would restart every worker. */}}
{{- range $service := list "serf" "gossip" }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "warrener.metadata" (list $ $service) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "warrener.selector" $ | nindent 4 }}
    warrener/serf: "true"
    {{- if eq $service "gossip" }}
    app.kubernetes.io/component: gossip
    {{- end }}
  ports:
    - {name: serf-tcp, port: 7946, protocol: TCP}
    - {name: serf-udp, port: 7946, protocol: UDP}
{{- end }}
