{{/*
The prefix of all names. It leaves room for a group's name within the 52 characters of a StatefulSet's name. Unlike a
release's name, a Service's name can neither contain a dot nor start with a digit.
*/}}
{{- define "warrener.name" -}}
{{- $name := contains "warrener" .Release.Name | ternary .Release.Name (printf "%s-warrener" .Release.Name) -}}
{{- $short := regexReplaceAll "^[^a-z]+" $name "" | replace "." "-" | trunc 23 -}}
{{- regexMatch "^[a-z][a-z0-9-]{0,29}$" $name | ternary $name (printf "%s-%s" $short (sha256sum $name | trunc 6)) -}}
{{- end }}

{{- define "warrener.selector" -}}
app.kubernetes.io/name: warrener
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The metadata of an object. Arguments: the root context, the component, and optionally another namespace. */}}
{{- define "warrener.metadata" -}}
{{- $root := first . -}}
name: {{ include "warrener.name" $root }}-{{ index . 1 }}
namespace: {{ slice . 2 | first | default $root.Release.Namespace | quote }}
labels:
  {{- include "warrener.selector" $root | nindent 2 }}
  app.kubernetes.io/component: {{ index . 1 }}
  app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end }}

{{- define "warrener.image" -}}
{{- required "Set image.repository. No image is published yet, so build services/Dockerfile and push it to your registry." .Values.image.repository -}}
:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "warrener.keysSecret" -}}
{{- .Values.keys.existingSecret | default (printf "%s-keys" (include "warrener.name" .)) -}}
{{- end }}

{{- define "warrener.claim" -}}
{{- .Values.volume.existingClaim | default (printf "%s-data" (include "warrener.name" .)) -}}
{{- end }}

{{- define "warrener.publicUrl" -}}
{{- ((fromYaml .Values.installation).server).url | default "" | trimSuffix "/" -}}
{{- end }}

{{/* The Deployment or StatefulSet of a service. It takes the arguments of "warrener.pod". */}}
{{- define "warrener.workload" -}}
{{- $hasStableName := has "serf" .uses -}}
{{- $replicas := dig "replicas" 1 .values | int -}}
apiVersion: apps/v1
kind: {{ $hasStableName | ternary "StatefulSet" "Deployment" }}
metadata:
  {{- include "warrener.metadata" (list .root .component) | nindent 2 }}
spec:
  replicas: {{ $replicas }}
  {{- if $hasStableName }}
  serviceName: {{ include "warrener.name" .root }}-serf
  podManagementPolicy: Parallel
  {{- end }}
  selector:
    matchLabels:
      {{- include "warrener.selector" .root | nindent 6 }}
      app.kubernetes.io/component: {{ .component }}
  template:
    {{- include "warrener.pod" . | nindent 4 }}
{{- if gt $replicas 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "warrener.metadata" (list .root .component) | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "warrener.selector" .root | nindent 6 }}
      app.kubernetes.io/component: {{ .component }}
{{- end }}
{{- end }}

{{/* A group of workers. It takes `kinds`, and the arguments of "warrener.pod" except for `args` and `keys`. */}}
{{- define "warrener.worker" -}}
{{- $all := .root.Values -}}
{{- $name := include "warrener.name" .root -}}
{{- /* A container sees the load of the whole node, which says nothing about the share that Kubernetes reserves for it. */ -}}
{{- /* trust_network is for the gateway's Service. Schedulers still refuse a broker or a database without TLS. */ -}}
{{- $settings := dict
  "worker" "$(POD_NAME)"
  "gateway" (printf "http://%s-gateway:%d" $name (int $all.service.port))
  "trust_network" true
  "seeds" (printf "%s-gossip" $name)
  "load_throttle" false
-}}
{{- $uses := concat .uses (list "broker" "serf" "storage" "workflowSecrets") -}}
{{- if not $all.storage.url -}}
  {{- $uses = append $uses "volume" -}}
  {{- $_ := set $settings "stage_roots" "/data" -}}
{{- end -}}
{{- if has "volume" $uses }}{{ $_ := set $settings "site_root" "/data/site" }}{{ end -}}
{{ include "warrener.workload" (dict
  "root" .root
  "component" .component
  "values" .values
  "args" (list "serve" "worker" "--kinds" (join "," .kinds))
  "settings" (mergeOverwrite $settings .settings)
  "keys" (list "dispatch.pub" "gossip.key")
  "uses" $uses
) }}
{{- end }}
