{{/* Refuses values that do not fit together. values.schema.json checks each value alone. */}}
{{- define "plumeria.checkValues" -}}
{{- $name := include "plumeria.fullname" . -}}
{{- /* Kubernetes appends 11 characters to the name in a label, which has at most 63. */ -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,50}[a-z0-9])?$" $name) -}}
  {{- fail (printf "the name %q must begin with a letter and have at most 52 lower-case letters, digits and '-'; choose another name for the Helm release, or set fullnameOverride" $name) -}}
{{- end -}}

{{- $certManager := .Values.tls.certManager -}}
{{- if $certManager.enabled -}}
  {{- if not $certManager.issuerRef.name -}}
    {{- fail "tls.certManager.enabled needs tls.certManager.issuerRef.name" -}}
  {{- else if .Values.tls.secretName -}}
    {{- fail "set either tls.secretName or tls.certManager.enabled" -}}
  {{- end -}}
{{- else if or $certManager.issuerRef.name $certManager.caSecretName $certManager.clients -}}
  {{- fail "the values in tls.certManager have no effect without tls.certManager.enabled" -}}
{{- end -}}
{{- range append ($certManager.clients | default list) .Values.web.clientName -}}
  {{- if or (hasPrefix "member" .) (eq . "ca") -}}
    {{- fail (printf "the client name %q is reserved, like 'ca' and all names that begin with 'member'" .) -}}
  {{- end -}}
{{- end -}}

{{- if and .Values.access.rules (not .Values.access.enabled) -}}
  {{- fail "access.rules have no effect without access.enabled" -}}
{{- else if and .Values.access.enabled (not .Values.access.rules) -}}
  {{- fail "access.enabled needs access.rules, because the members would refuse all clients" -}}
{{- end -}}
{{- $withQuota := list -}}
{{- range $index, $rule := .Values.access.rules -}}
  {{- if $rule.quota -}}
    {{- $client := ternary $rule.client (lower $rule.client) (contains ":" $rule.client) -}}
    {{- if has $client $withQuota -}}
      {{- fail (printf "access.rules[%d]: an earlier rule has a quota for %s; write it into one rule" $index $client) -}}
    {{- end -}}
    {{- $withQuota = append $withQuota $client -}}
  {{- end -}}
  {{- if contains "*" ($rule.prefix | default "") -}}
    {{- fail (printf "access.rules[%d]: a prefix takes no '*'; write only the beginning of the names" $index) -}}
  {{- else if and $rule.prefix (without $rule.may "acquire" "list" "force-release") -}}
    {{- fail (printf "access.rules[%d]: members, promote and backup need a rule without prefix" $index) -}}
  {{- end -}}
{{- end -}}

{{- if .Values.web.service.enabled -}}
  {{- if not (and .Values.web.enabled .Values.web.tokenSecretName .Values.web.service.httpsSecretName) -}}
    {{- fail "web.service.enabled needs web.enabled, web.tokenSecretName and web.service.httpsSecretName" -}}
  {{- end -}}
{{- end -}}

{{- if and .Values.monitoring.alerts (not .Values.monitoring.podMonitor) -}}
  {{- fail "monitoring.alerts needs monitoring.podMonitor, which sets the label that the alerts select" -}}
{{- end -}}
{{- end }}

{{/*
Refuses values that contradict the installed cluster. The members store their number, their addresses and the
cluster's name, and a new configuration changes none of them. `lookup` finds nothing in `helm template`.
*/}}
{{- define "plumeria.checkInstalled" -}}
{{- $name := include "plumeria.fullname" . -}}
{{- $before := 0 -}}
{{- $remedy := "" -}}
{{- with (lookup "apps/v1" "StatefulSet" $.Release.Namespace $name) -}}
  {{- $env := dict "LOCK_SERVER_NAME" "plumeria" -}}
  {{- range .spec.template.spec.containers -}}
    {{- range .env -}}
      {{- $_ := set $env .name .value -}}
    {{- end -}}
  {{- end -}}
  {{- if ne $env.LOCK_SERVER_NAME (include "plumeria.clusterName" $) -}}
    {{- fail (printf "clusterName cannot change: the installed cluster has the name %q" $env.LOCK_SERVER_NAME) -}}
  {{- end -}}
  {{- if and (eq (get $env "LOCK_SERVER_NO_BOOTSTRAP") "true") (not $.Values.noBootstrap) -}}
    {{- fail "the installed cluster has noBootstrap=true, so add that to your values. To create a new cluster, run `helm uninstall` first." -}}
  {{- end -}}
  {{- $members := splitList "," $env.LOCK_SERVER_CLUSTER -}}
  {{- if not (has (printf "1=%s" (include "plumeria.address" (list $ 1))) $members) -}}
    {{- fail (printf "clusterDomain cannot change: the installed cluster has the members %s" $env.LOCK_SERVER_CLUSTER) -}}
  {{- end -}}
  {{- /* `kubectl scale` can lower `replicas`, and the list of a manifest need not name added members. */ -}}
  {{- $before = max (len $members) .spec.replicas | int -}}
{{- else -}}
  {{- /* The volumes outlive `helm uninstall`, and the next installation continues their cluster. */ -}}
  {{- range untilStep 1 10 1 -}}
    {{- if (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .)) -}}
      {{- $before = . -}}
      {{- $remedy = printf " The number comes from the volume claims data-%s-N of an earlier installation. Delete those that you do not need." $name -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $after := int .Values.members -}}
{{- $change := printf "%d-to-%d" $before $after -}}
{{- if and $before (ne $before $after) (ne $change (.Values.memberChange | default "")) -}}
  {{- $commands := list -}}
  {{- range untilStep (add1 $before | int) (add1 $after | int) 1 -}}
    {{- $commands = append $commands (printf "`lockctl members add %d %s`" . (include "plumeria.address" (list $ .))) -}}
  {{- end -}}
  {{- range untilStep $before $after -1 -}}
    {{- $commands = append $commands (printf "`lockctl members remove %d`" .) -}}
  {{- end -}}
  {{- fail (printf "members is %d, but the installed cluster has %d. Set members=%d to keep it. To change it, first run %s, then set memberChange=%s.%s" $after $before $before (join " and " $commands) $change $remedy) -}}
{{- end -}}
{{- end }}
