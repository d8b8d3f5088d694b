{{/* Refuses values that do not fit together. values.schema.json checks each value alone. */}}
{{- define "plumeria.checkValues" -}}
{{- $name := include "plumeria.fullname" . -}}
{{- /* Kubernetes appends 11 characters to the name in a label, which has at most 63. */ -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,50}[a-z0-9])?$" $name) -}}
  {{- fail (printf "the name %q must begin with a letter and consist of at most 52 lowercase letters, digits and hyphens; choose another name for the Helm release, or set fullnameOverride" $name) -}}
{{- end -}}

{{- $certManager := .Values.tls.certManager -}}
{{- if $certManager.enabled -}}
  {{- if not $certManager.issuerRef.name -}}
    {{- fail "tls.certManager.enabled requires tls.certManager.issuerRef.name; set it to the name of your cert-manager issuer" -}}
  {{- else if .Values.tls.secretName -}}
    {{- fail "set either tls.secretName or tls.certManager.enabled, but not both" -}}
  {{- else if not $certManager.caSecretName -}}
    {{- fail "tls.certManager.enabled requires tls.certManager.caSecretName; set it to the name of a secret that contains a copy of the issuer's CA certificate as ca.crt (see docs/operate/kubernetes.md#cert-manager)" -}}
  {{- end -}}
{{- else if or $certManager.issuerRef.name $certManager.caSecretName $certManager.clients -}}
  {{- fail "the values in tls.certManager have no effect without tls.certManager.enabled; set it to true, or remove them" -}}
{{- end -}}
{{- range append ($certManager.clients | default list) .Values.web.clientName -}}
  {{- if or (hasPrefix "member" .) (eq . "ca") -}}
    {{- fail (printf "the client name %q is reserved; choose a name that is not 'ca' and does not begin with 'member'" .) -}}
  {{- end -}}
{{- end -}}

{{- if and .Values.access.rules (not .Values.access.enabled) -}}
  {{- fail "access.rules has no effect without access.enabled; set access.enabled=true, or remove the rules" -}}
{{- else if and .Values.access.enabled (not .Values.access.rules) -}}
  {{- fail "access.enabled requires access.rules, because the members would otherwise refuse all clients; add at least one rule" -}}
{{- end -}}
{{- $withQuota := list -}}
{{- range $index, $rule := .Values.access.rules -}}
  {{- if $rule.quota -}}
    {{- $client := ternary $rule.client (lower $rule.client) (contains ":" $rule.client) -}}
    {{- if has $client $withQuota -}}
      {{- fail (printf "access.rules[%d]: an earlier rule already has a quota for the client %q; put all its limits in a single rule" $index $client) -}}
    {{- end -}}
    {{- $withQuota = append $withQuota $client -}}
  {{- end -}}
  {{- if contains "*" ($rule.prefix | default "") -}}
    {{- fail (printf "access.rules[%d]: a prefix must not contain '*'; use only the start of the lock names, or omit the prefix to match all locks" $index) -}}
  {{- else if and $rule.prefix (without $rule.may "acquire" "reserve" "list" "force-release") -}}
    {{- fail (printf "access.rules[%d]: the permissions 'members', 'promote' and 'backup' apply to the whole cluster; put them in a rule without a prefix" $index) -}}
  {{- end -}}
{{- end -}}

{{- if .Values.web.service.enabled -}}
  {{- if not (and .Values.web.enabled .Values.web.tokenSecretName .Values.web.service.httpsSecretName) -}}
    {{- fail "web.service.enabled requires web.enabled, web.tokenSecretName and web.service.httpsSecretName; set all three" -}}
  {{- end -}}
{{- end -}}

{{- if and (.Values.backup).schedule (not (.Values.backup).claimName) -}}
  {{- fail "backup.schedule requires backup.claimName; set it to the PersistentVolumeClaim that will store the backups" -}}
{{- end -}}

{{- if (.Values.env).LOCK_SERVER_AUTO_INIT -}}
  {{- if .Values.noBootstrap -}}
    {{- fail "env.LOCK_SERVER_AUTO_INIT creates a cluster, but noBootstrap forbids that; remove one of them" -}}
  {{- else if (.Values.backup).schedule -}}
    {{- fail "remove env.LOCK_SERVER_AUTO_INIT before you set backup.schedule, or the backups of an empty cluster could replace the real ones" -}}
  {{- end -}}
{{- end -}}

{{- $restore := .Values.restore | default dict -}}
{{- if not (or $restore.enabled $restore.survivor) -}}
  {{- /* Otherwise saved values would carry the choice into a later restore, whose tokens are above the floor. */ -}}
  {{- if $restore.smallTokens -}}
    {{- fail "restore.smallTokens applies to a single restore, because the next one needs a higher restore.tokenFloor; set restore.smallTokens=false, which does not change the cluster's tokens" -}}
  {{- end -}}
{{- else if and $restore.smallTokens $restore.clockTokens -}}
  {{- fail "set either restore.smallTokens or restore.clockTokens, but not both" -}}
{{- else if and $restore.smallTokens (not $restore.tokenFloor) -}}
  {{- fail "restore.smallTokens requires restore.tokenFloor; set it above every token that the old cluster issued" -}}
{{- else if and (eq ((.Values.env).LOCK_SERVER_TOKENS | default "") "counter") (not $restore.smallTokens) (not $restore.clockTokens) -}}
  {{- fail "choose how counter tokens continue after the restore; to keep them small, set restore.smallTokens=true and a restore.tokenFloor above every token that the old cluster issued; or set restore.clockTokens=true to switch permanently to 16-digit tokens, which your applications must store in 64 bits" -}}
{{- end -}}

{{- if and .Values.monitoring.alerts (not .Values.monitoring.podMonitor) -}}
  {{- fail "monitoring.alerts requires monitoring.podMonitor, which adds the label that the alerts depend on; enable both" -}}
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
    {{- fail (printf "clusterName cannot change after installation; set it to %q, the name of the installed cluster" $env.LOCK_SERVER_NAME) -}}
  {{- end -}}
  {{- $members := splitList "," $env.LOCK_SERVER_CLUSTER -}}
  {{- $first := printf "1=%s" (include "plumeria.address" (list $ 1)) -}}
  {{- /* The charts up to 0.1.5 list the names of the pods. */ -}}
  {{- $firstPod := replace (printf "=%s-member-1" $name) (printf "=%s-1.%s" $name $name) $first -}}
  {{- if not (or (has $first $members) (has $firstPod $members)) -}}
    {{- fail (printf "clusterDomain cannot change after installation; restore its previous value (the installed members are %s)" $env.LOCK_SERVER_CLUSTER) -}}
  {{- end -}}
  {{- /* `kubectl scale` can lower `replicas`, and the list of a manifest need not name added members. */ -}}
  {{- $before = max (len $members) .spec.replicas | int -}}
{{- else -}}
  {{- /* The volumes outlive `helm uninstall`, and the next installation continues their cluster. */ -}}
  {{- range untilStep 1 10 1 -}}
    {{- $claim := (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .)) -}}
    {{- if and $claim (not ($.Values.restore).survivor) -}}
      {{- $before = . -}}
      {{- $remedy = printf " The member count comes from the volume claims data-%s-N, which an earlier installation left behind; delete any that you no longer need." $name -}}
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
  {{- fail (printf "members is %d, but the installed cluster has %d. Set members=%d to keep its size. To resize it, first run %s, then set memberChange=%s.%s" $after $before $before (join " and " $commands) $change $remedy) -}}
{{- end -}}
{{- end }}

{{/* Refuses a restore beside members of the old cluster, because both clusters would grant the same locks. */}}
{{- define "plumeria.checkRestore" -}}
{{- $name := include "plumeria.fullname" . -}}
{{- $restore := .Values.restore | default dict -}}
{{- $installed := (lookup "apps/v1" "StatefulSet" $.Release.Namespace $name) -}}
{{- $isRestoring := false -}}
{{- range dig "spec" "template" "spec" "initContainers" list $installed -}}
  {{- $isRestoring = or $isRestoring (eq .name "restore") -}}
{{- end -}}
{{- $oldIds := dig "data" dict (lookup "v1" "ConfigMap" $.Release.Namespace (printf "%s-old-claims" $name)) -}}
{{- $claims := list -}}
{{- $oldClaims := list -}}
{{- range $member := untilStep 1 10 1 -}}
  {{- with (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name $member)) -}}
    {{- $claims = append $claims $member -}}
    {{- if has .metadata.uid (values $oldIds) -}}
      {{- $oldClaims = append $oldClaims .metadata.name -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- $restored := dig "metadata" "annotations" "plumeria/survivor" "0" $installed | int -}}
{{- $survivor := int $restore.survivor -}}
{{- /* Each namespace has this object. `helm template` finds nothing, and calls every release an installation. */ -}}
{{- $rootCa := (lookup "v1" "ConfigMap" $.Release.Namespace "kube-root-ca.crt") -}}
{{- if $survivor -}}
  {{- if $restore.enabled -}}
    {{- fail "restore.enabled and restore.survivor cannot be combined; use restore.survivor if a volume has survived, or else restore.enabled with restore.survivor=0" -}}
  {{- else if and $restore.file (not (.Values.backup).claimName) -}}
    {{- fail "restore.file requires backup.claimName; set it to the PersistentVolumeClaim that contains the backup" -}}
  {{- end -}}
  {{- if .Release.IsInstall -}}
    {{- if gt $survivor (int .Values.members) -}}
      {{- fail (printf "restore.survivor is %d, but there are only %d members; set it to the id of a member whose volume has survived" $survivor (int .Values.members)) -}}
    {{- end -}}
    {{- $lost := toStrings ($restore.lost | default list) -}}
    {{- if has (toString $survivor) $lost -}}
      {{- fail (printf "restore.survivor is %d, but that member is also listed in restore.lost; remove it from the list, or choose another survivor" $survivor) -}}
    {{- end -}}
    {{- range untilStep 1 (add1 .Values.members | int) 1 -}}
      {{- if and (or $rootCa $claims) (not (has . $claims)) (not (has (toString .) $lost)) -}}
        {{- fail (printf "the volume claim data-%s-%d does not exist; add that member to restore.lost, and set restore.survivor to a member whose volume has survived" $name .) -}}
      {{- end -}}
    {{- end -}}
  {{- else if ne $restored $survivor -}}
    {{- fail "restore.survivor is only for `helm install`. Set it to 0 to keep the cluster. To restore, follow docs/operate/kubernetes.md#restore." -}}
  {{- end -}}
{{- else if $oldClaims -}}
  {{- fail (printf "the volume claim %s still belongs to the old cluster. Check `kubectl logs job/%s-restore`, then delete that job and these claims: %s. To return to the old cluster instead, delete the survivor's claim and configmap/%s-old-claims." (first $oldClaims) $name (join " " $oldClaims) $name) -}}
{{- else if $restore.enabled -}}
  {{- if eq (empty $restore.file) (empty $restore.withoutBackup) -}}
    {{- fail "restore.enabled requires either restore.file or restore.withoutBackup=true" -}}
  {{- else if and $restore.file (not (.Values.backup).claimName) -}}
    {{- fail "restore.file requires backup.claimName; set it to the PersistentVolumeClaim that contains the backup" -}}
  {{- else if and $installed (not $isRestoring) -}}
    {{- fail "restore.enabled would replace the installed cluster. Set it to false to keep the cluster. To restore, follow docs/operate/kubernetes.md#restore." -}}
  {{- end -}}
  {{- range untilStep (ternary 2 1 $isRestoring) 10 1 -}}
    {{- if (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .)) -}}
      {{- fail (printf "a restore requires empty volumes, but the volume claim data-%s-%d exists. If a volume has survived, use restore.survivor instead. Otherwise delete the claims of all members." $name .) -}}
    {{- end -}}
  {{- end -}}
{{- else if and .Release.IsInstall $rootCa (not $claims) (or $restore.file $restore.withoutBackup) -}}
  {{- fail "restore.file and restore.withoutBackup have no effect without restore.enabled or restore.survivor; for a new cluster, remove them" -}}
{{- else if and $isRestoring (not (dig "status" "readyReplicas" 0 $installed)) -}}
  {{- fail (printf "the restore has not finished; see `kubectl logs %s-1 -c restore`" $name) -}}
{{- end -}}
{{- end }}

{{/*
Refuses an update whose first step would stop a member that the majority needs. A rolling update begins with the
highest pod, and waits until that pod is ready. files/before-stop.bash guards the later steps.
*/}}
{{- define "plumeria.checkMajority" -}}
{{- $name := include "plumeria.fullname" . -}}
{{- $installed := (lookup "apps/v1" "StatefulSet" $.Release.Namespace $name) -}}
{{- $count := min .Values.members (dig "spec" "replicas" 0 $installed) | int -}}
{{- $down := list -}}
{{- range untilStep 1 (add1 $count | int) 1 -}}
  {{- $podName := printf "%s-%d" $name . -}}
  {{- $pod := (lookup "v1" "Pod" $.Release.Namespace $podName) -}}
  {{- $isReady := false -}}
  {{- range dig "status" "conditions" list $pod -}}
    {{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) -}}
  {{- end -}}
  {{- if not $isReady -}}
    {{- $down = append $down $podName -}}
  {{- end -}}
{{- end -}}
{{- $hasNoSpare := eq (sub $count (len $down)) (add1 (div $count 2)) -}}
{{- $isConfirmed := eq (int (.Values.updates).forceRevision) .Release.Revision -}}
{{- if and $down $hasNoSpare (not (has (printf "%s-%d" $name $count) $down)) (not $isConfirmed) -}}
  {{- fail (printf "restarting a member now would leave the cluster without a majority, because these pods are not ready: %s. Retry the upgrade when they are ready. If the upgrade restarts no pods, or is meant to fix these pods, read docs/operate/kubernetes.md#updates and set updates.forceRevision=%d." (join ", " $down) .Release.Revision) -}}
{{- end -}}
{{- end }}
