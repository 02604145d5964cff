{{- define "warrener.pemToHex" -}}
{{- regexReplaceAll "-----[A-Z ]+-----|\\s" . "" | b64dec | printf "%x" -}}
{{- end }}

{{- if not .Values.keys.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "warrener.metadata" (list . "keys") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- with lookup "v1" "Secret" .Release.Namespace (include "warrener.keysSecret" .) }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- /* Without a cluster, `lookup` finds nothing, and each rendering would replace the keys. This Secret must exist. */}}
  {{- if not (lookup "v1" "Secret" .Release.Namespace .Values.database.existingSecret) }}
    {{- fail (printf "Cannot find the Secret %s in the namespace %s. Create it first. If you render the chart without a cluster, as `helm template` and Argo CD do, set keys.existingSecret, because each rendering would generate different keys (see docs/operating/helm.md)." .Values.database.existingSecret .Release.Namespace) }}
  {{- end }}
  {{- range list "token" "submit.key" "claims.key" "gossip.key" }}
  {{ . }}: {{ randBytes 32 | b64dec | printf "%x" | b64enc | quote }}
  {{- end }}
  {{- /*
  Helm reveals a public key only as part of a certificate. In DER, each raw Ed25519 key follows a fixed prefix
  (RFC 8410, sections 4 and 7).
  */}}
  {{- $private := genPrivateKey "ed25519" }}
  {{- $certificate := (genSelfSignedCertWithKey "warrener" nil nil 1 $private).Cert }}
  dispatch.key: {{ include "warrener.pemToHex" $private | regexFind "06032b657004220420.{64}" | trunc -64 | b64enc | quote }}
  dispatch.pub: {{ include "warrener.pemToHex" $certificate | regexFind "06032b6570032100.{64}" | trunc -64 | b64enc | quote }}
  {{- end }}
{{- end }}
