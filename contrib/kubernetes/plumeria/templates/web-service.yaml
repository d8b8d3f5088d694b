{{- if .Values.web.service.enabled }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "plumeria.fullname" . }}-web
  labels:
    {{- include "plumeria.webLabels" . | nindent 4 }}
spec:
  type: {{ .Values.web.service.type }}
  selector:
    {{- include "plumeria.webSelector" . | nindent 4 }}
  ports:
    - {name: https, port: 7180, targetPort: web, appProtocol: https}
{{- end }}
