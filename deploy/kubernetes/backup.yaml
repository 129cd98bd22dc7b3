# Takes a backup and tests that it can be restored.
# The secret quorate-backup must define REPOSITORY (s3://BUCKET/PREFIX) and the AWS_* variables.
apiVersion: batch/v1
kind: CronJob
metadata: {name: quorate-backup}
spec:
  schedule: "17 */6 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 18000
      template:
        metadata:
          labels: {quorate-client: "true"}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: quorate
              command: [sh, -c, 'quorate backup create "$REPOSITORY" --keep 7d && quorate backup test "$REPOSITORY"']
              envFrom: [{configMapRef: {name: quorate-client}}, {secretRef: {name: quorate-backup}}]
              env: [{name: QUORATE_ADMIN_PASSWORD, value: "@/etc/quorate/admin-password"}]
              resources:
                requests: {cpu: 250m, memory: 512Mi}
                limits: {memory: 2Gi}
              securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
              volumeMounts: [{name: login, mountPath: /etc/quorate, readOnly: true}, {name: tmp, mountPath: /tmp}]
          volumes:
            - {name: login, secret: {secretName: quorate-admin, defaultMode: 0440}}
            - {name: tmp, emptyDir: {sizeLimit: 40Gi}}
