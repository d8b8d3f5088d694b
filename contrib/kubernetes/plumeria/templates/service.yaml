# Gives each member a name of its own. Clients find the primary themselves.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "plumeria.fullname" . | quote }}
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "plumeria.selector" . | nindent 4 }}
  ports:
    - {name: locks, port: 7101}
    - {name: metrics, port: 7111}
