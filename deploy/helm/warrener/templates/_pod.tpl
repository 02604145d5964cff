{{/*
The template of every Pod. A Pod gets only the credentials that its arguments name:

  root       The root context.
  component  The suffix of the workload's name.
  values     The component's values, which override `common`.
  args       The arguments of `warrener`.
  settings   The component's default settings, which the user's settings override.
  keys       The entries of the keys Secret to mount.
  uses       Any of: broker, database, mail, storage, workflowSecrets, webhookSecrets, serf, volume, contents, kubernetes,
             installation.
*/}}
{{- define "warrener.pod" -}}
{{- $all := .root.Values -}}
{{- $name := include "warrener.name" .root -}}
{{- $values := mergeOverwrite (deepCopy $all.common) (deepCopy .values) -}}
{{- $isService := eq (first .args) "serve" -}}
{{- $service := index .args 1 -}}
{{- $secretsDir := "/run/secrets/warrener" -}}
{{- $settings := dict
  "state" "/var/lib/warrener/state"
  "keys" $secretsDir
  "health" "http://0.0.0.0:9464"
  "stop_timeout" (sub $values.terminationGracePeriodSeconds 10)
  "public_url" (include "warrener.publicUrl" .root)
  "storage" $all.storage.url
  "site" $name
-}}

{{- /* Schedulers and gateways have no Serf agent, so the file's settings would not reach them at run time. */ -}}
{{- $file := fromYaml $all.installation -}}
{{- if has "database" .uses -}}
  {{- with ($file.server).mail -}}
    {{- $sender := .sender | default (printf "warrener@%s" (urlParse $settings.public_url).hostname) -}}
    {{- $settings = merge $settings (dict "mail_servers" .server "mail_to" .to "mail_from" $sender) -}}
  {{- end -}}
  {{- $settings = mergeOverwrite $settings (($file.server).settings | default dict) -}}
  {{- range $key, $value := $file.settings -}}
    {{- if kindIs "map" $value }}{{ $value = $value.value }}{{ end -}}
    {{- $_ := set $settings $key $value -}}
  {{- end -}}
{{- end -}}

{{- $sources := list -}}
{{- if has "installation" .uses }}{{ $sources = list (dict "configMap" (dict "name" (printf "%s-installation" $name))) }}{{ end -}}
{{- range $use, $setting := dict "broker" "broker_file" "database" "store_file" "mail" "mail_secret" -}}
  {{- $secret := get $all $use -}}
  {{- if and (has $use $.uses) (or $secret.existingSecret (ne $use "mail")) -}}
    {{- $secretName := required (printf "Set %s.existingSecret to the name of a Secret that contains the %s's URL." $use $use) $secret.existingSecret -}}
    {{- $key := eq $use "broker" | ternary $service $secret.key -}}
    {{- $sources = append $sources (dict "secret" (dict "name" $secretName "items" (list (dict "key" $key "path" $use)))) -}}
    {{- $_ := set $settings $setting (printf "%s/%s" $secretsDir $use) -}}
  {{- end -}}
{{- end -}}
{{- with .keys -}}
  {{- $items := list -}}
  {{- range . }}{{ $items = append $items (dict "key" . "path" .) }}{{ end -}}
  {{- $sources = append $sources (dict "secret" (dict "name" (include "warrener.keysSecret" $.root) "items" $items)) -}}
{{- end -}}
{{- $secretItems := list -}}
{{- range $all.workflowSecrets.items -}}
  {{- $use := regexMatch "^(projects/[^/]+/)?webhooks/" .path | ternary "webhookSecrets" "workflowSecrets" -}}
  {{- if has $use $.uses }}{{ $secretItems = append $secretItems . }}{{ end -}}
{{- end -}}
{{- $hasAllEntries := and (has "workflowSecrets" .uses) (not $all.workflowSecrets.items) -}}
{{- $hasWorkflowSecrets := and (or $secretItems $hasAllEntries) $all.workflowSecrets.existingSecret -}}
{{- if $hasWorkflowSecrets }}{{ $_ := set $settings "secrets" "/run/secrets/workflows" }}{{ end -}}
{{- if has "serf" .uses }}{{ $_ := set $settings "agent" "$(POD_IP)" }}{{ end -}}
{{- $settings = mergeOverwrite $settings (deepCopy .settings) $values.settings -}}

metadata:
  labels:
    {{- include "warrener.selector" .root | nindent 4 }}
    app.kubernetes.io/component: {{ .component }}
    warrener/service: {{ $isService | quote }}
    warrener/serf: {{ has "serf" .uses | quote }}
    {{- with $values.podLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  {{- with $values.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- /* Service links would define variables such as WARRENER_GATEWAY_PORT, which are unknown settings. */}}
  enableServiceLinks: false
  automountServiceAccountToken: {{ has "kubernetes" .uses }}
  restartPolicy: {{ $isService | ternary "Always" "Never" }}
  securityContext: {{- toYaml $values.podSecurityContext | nindent 4 }}
  {{- range $key, $value := pick $values "serviceAccountName" "nodeSelector" "tolerations" "affinity" "priorityClassName" "terminationGracePeriodSeconds" }}
  {{- if $value }}{{ dict $key $value | toYaml | nindent 2 }}{{ end }}
  {{- end }}
  {{- with $all.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  containers:
    - name: warrener
      image: {{ include "warrener.image" .root | quote }}
      imagePullPolicy: {{ $all.image.pullPolicy }}
      args: {{ toJson .args }}
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext: {{- toYaml $values.securityContext | nindent 8 }}
      resources: {{- toYaml $values.resources | nindent 8 }}
      {{- if and (has "storage" .uses) $all.storage.existingSecret }}
      envFrom:
        - secretRef: {name: {{ quote $all.storage.existingSecret }}}
      {{- end }}
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: POD_CPUS, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: "1"}}}
        - {name: POD_MEMORY_MIB, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}
        {{- with $values.env }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- range $key, $value := $settings }}
        {{- if kindIs "slice" $value }}{{ $value = join (eq $key "stage_roots" | ternary ":" ",") $value }}
        {{- else if not (kindIs "string" $value) }}{{ $value = toJson $value }}{{ end }}
        {{- if and $value (ne $value "null") }}
        - {name: WARRENER_{{ upper $key }}, value: {{ quote $value }}}
        {{- end }}
        {{- end }}
      {{- if $isService }}
      ports:
        - {name: health, containerPort: 9464}
        {{- if eq .component "gateway" }}
        - {name: http, containerPort: 8080}
        {{- end }}
      startupProbe:
        httpGet: {path: /live, port: health}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 150
      livenessProbe:
        httpGet: {path: /live, port: health}
        timeoutSeconds: 10
        failureThreshold: 6
      readinessProbe:
        {{- /* A gateway accepts runs while the broker is down, and only the check on its API port reflects that. */}}
        httpGet: {path: /health, port: {{ eq .component "gateway" | ternary "http" "health" }}}
        periodSeconds: 5
        timeoutSeconds: 5
      {{- end }}
      {{- if eq .component "gateway" }}
      lifecycle:
        {{- /* Keep serving until the proxies have removed this Pod from the Service. */}}
        preStop: {sleep: {seconds: 5}}
      {{- end }}
      volumeMounts:
        - {name: state, mountPath: /var/lib/warrener}
        - {name: tmp, mountPath: /tmp}
        - {name: credentials, mountPath: {{ $secretsDir }}, readOnly: true}
        {{- if $hasWorkflowSecrets }}
        - {name: workflow-secrets, mountPath: /run/secrets/workflows, readOnly: true}
        {{- end }}
        {{- if has "volume" .uses }}
        - {name: data, mountPath: /data}
        {{- end }}
        {{- if has "contents" .uses }}
        - {name: contents, mountPath: /contents}
        {{- end }}
        {{- with $values.volumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
  volumes:
    - {name: state, emptyDir: {}}
    - {name: tmp, emptyDir: {}}
    - name: credentials
      projected:
        sources: {{- toYaml $sources | nindent 10 }}
    {{- if $hasWorkflowSecrets }}
    - name: workflow-secrets
      secret:
        secretName: {{ quote $all.workflowSecrets.existingSecret }}
        {{- with $secretItems }}
        items: {{ toJson . }}
        {{- end }}
    {{- end }}
    {{- if has "volume" .uses }}
    - {name: data, persistentVolumeClaim: {claimName: {{ include "warrener.claim" .root | quote }}}}
    {{- end }}
    {{- if has "contents" .uses }}
    - name: contents
      persistentVolumeClaim: {claimName: {{ $all.contents.existingClaim | default (printf "%s-contents" $name) | quote }}}
    {{- end }}
    {{- with $values.volumes }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}
