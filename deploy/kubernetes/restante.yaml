# Two Restante servers on MySQL, MariaDB or OceanBase. Set the image and the public URL below.
# See "Run on Kubernetes" in docs/how-to/customize-a-deployment.md.
apiVersion: v1
kind: List
items:
  # The servers share only the database, the secret key and the public URL. They are a StatefulSet
  # because each keeps a checkpoint on its own volume, which detects a restored backup.
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: restante}
    spec:
      replicas: 2
      serviceName: restante
      # Pods start together, but an upgrade replaces one at a time.
      podManagementPolicy: Parallel
      minReadySeconds: 10
      selector: &selector
        matchLabels: &labels {app.kubernetes.io/name: restante}
      template:
        metadata: {labels: *labels}
        spec:
          <<: &pod
            automountServiceAccountToken: false
            # Otherwise the Service adds variables that look like settings, such as RESTANTE_PORT.
            enableServiceLinks: false
            securityContext:
              runAsNonRoot: true
              runAsUser: 10001
              runAsGroup: 10001
              # Root owns the volumes and the secret files. This group gives the server access.
              fsGroup: 10001
              seccompProfile: {type: RuntimeDefault}
            initContainers:
              # Concurrent migrations wait for each other, and running servers keep working.
              - name: migrate
                args: [db, upgrade]
                <<: &container
                  image: example.com/restante:0.1.0
                  env:
                    - {name: RESTANTE_PUBLIC_URL, value: "https://restante.example.com"}
                    # The number of proxies that add to X-Forwarded-For, including your ingress.
                    - {name: RESTANTE_TRUSTED_PROXIES, value: "1"}
                    - {name: RESTANTE_DATABASE_URL_FILE, value: /etc/restante/database-url}
                    - {name: RESTANTE_SECRET_KEY_FILE, value: /etc/restante/secret-key}
                    - {name: RESTANTE_LOG_FORMAT, value: json}
                  volumeMounts:
                    - {name: secrets, mountPath: /etc/restante, readOnly: true}
                    - {name: state, mountPath: /var/lib/restante}
                    - {name: tmp, mountPath: /tmp}
                  resources:
                    requests: {cpu: 250m, memory: 512Mi}
                  securityContext:
                    readOnlyRootFilesystem: true
                    allowPrivilegeEscalation: false
                    capabilities: {drop: [ALL]}
          containers:
            - name: restante
              args: [serve, --host, "::", --port, "8000"]
              <<: *container
              ports: [{name: http, containerPort: 8000}]
              startupProbe:
                httpGet: {path: /health/live, port: http}
                periodSeconds: 2
                failureThreshold: 60
              # This probe ignores the database, so a database outage does not restart the servers.
              livenessProbe:
                httpGet: {path: /health/live, port: http}
                timeoutSeconds: 5
                failureThreshold: 6
              readinessProbe:
                httpGet: {path: /health/ready, port: http}
                periodSeconds: 5
                timeoutSeconds: 5
              # Keep serving while the ingress removes this pod. GitHub does not retry a webhook.
              lifecycle:
                preStop: {exec: {command: [sleep, "5"]}}
          # After preStop, shutdown takes 10 s to drain streams, and up to 30 s to finish requests.
          terminationGracePeriodSeconds: 60
          topologySpreadConstraints:
            - topologyKey: kubernetes.io/hostname
              maxSkew: 1
              whenUnsatisfiable: ScheduleAnyway
              labelSelector: *selector
          volumes:
            - &secrets {name: secrets, secret: {secretName: restante, defaultMode: 0440}}
            - &tmp {name: tmp, emptyDir: {}}
      volumeClaimTemplates:
        - metadata: {name: state}
          spec:
            accessModes: [ReadWriteOnce]
            resources: {requests: {storage: 1Gi}}

  - apiVersion: v1
    kind: Service
    metadata: {name: restante}
    spec:
      selector: *labels
      ports: [{name: http, port: 8000, targetPort: http}]

  - apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata: {name: restante}
    spec:
      maxUnavailable: 1
      selector: *selector

  # A template for the job that you run after restoring a backup, while no server runs.
  - apiVersion: batch/v1
    kind: CronJob
    metadata: {name: restante-restored}
    spec:
      # It never starts by itself. The date is February 31.
      suspend: true
      schedule: "0 0 31 2 *"
      jobTemplate:
        spec:
          ttlSecondsAfterFinished: 600
          template:
            spec:
              <<: *pod
              restartPolicy: Never
              containers:
                - name: restored
                  args: [db, restored]
                  <<: *container
              volumes:
                - *secrets
                - *tmp
                # The first server's volume keeps the record of earlier restores.
                - {name: state, persistentVolumeClaim: {claimName: state-restante-0}}
