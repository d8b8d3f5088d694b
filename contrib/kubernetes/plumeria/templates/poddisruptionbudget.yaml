# Kubernetes may stop one member at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "plumeria.fullname" . | quote }}
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "plumeria.selector" . | nindent 6 }}
