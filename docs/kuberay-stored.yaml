# A Ray cluster for the stored island "shop": docs/deployment.md, "On Kubernetes". Use this file
# instead of kuberay.yaml, which lists the prerequisites and explains the settings they share.

apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: paxos-ray
spec:
  rayVersion: "2.61.0"

  authOptions:
    mode: token
    secretName: paxos-ray-token

  gcsFaultToleranceOptions:
    redisAddress: redis:6379
    redisPassword:
      valueFrom:
        secretKeyRef: { name: paxos-ray-redis, key: password }

  enableInTreeAutoscaling: true
  autoscalerOptions:
    version: v2
    idleTimeoutSeconds: 900
    upscalingMode: Conservative

  headGroupSpec:
    rayStartParams:
      num-cpus: "0"
    template:
      spec:
        containers:
          - name: ray-head
            image: &image registry.example.com/paxos-ray:0.1
            resources:
              limits: { cpu: "2", memory: 8Gi }
              requests: { cpu: "2", memory: 8Gi }
            ports:
              - { name: gcs-server, containerPort: 6379 }
              - { name: dashboard, containerPort: 8265 }
              - { name: client, containerPort: 10001 }
            envFrom: &settings
              - secretRef: { name: shop-settings, optional: true }
            env:
              - &reconnect
                name: RAY_gcs_rpc_server_reconnect_timeout_s
                value: "600"
              - &zone
                name: RAY_NODE_ZONE
                valueFrom:
                  fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }

  # KubeRay cannot create a volume claim per pod, so each pod has its own group and claim. To add
  # one, copy the last group and claim, and raise `minAvailable` below. You can also append the
  # `spot` and `gpu` groups from kuberay.yaml.
  workerGroupSpecs:
    - groupName: citizen-1
      <<: &group
        replicas: 1
        minReplicas: 1
        maxReplicas: 1
        labels: { ray.io/market-type: on-demand, pool: island }
        rayStartParams: {}
      template:
        spec:
          volumes: [{ name: islands, persistentVolumeClaim: { claimName: paxos-ray-citizen-1 } }]
          <<: &pod
            shareProcessNamespace: true
            # Lets the image's user write to the volume.
            securityContext: { fsGroup: 100, fsGroupChangePolicy: OnRootMismatch }
            # Pods never share a machine. Unlike a spread constraint, this rule counts terminating
            # pods, so a pod cannot mount a volume that its predecessor is still using.
            affinity:
              podAntiAffinity:
                requiredDuringSchedulingIgnoredDuringExecution:
                  - topologyKey: kubernetes.io/hostname
                    labelSelector: &citizens
                      matchLabels: { pool: island }
            topologySpreadConstraints:
              - topologyKey: topology.kubernetes.io/zone
                maxSkew: 1
                whenUnsatisfiable: ScheduleAnyway
                labelSelector: *citizens
            terminationGracePeriodSeconds: &grace 300
            containers:
              - name: ray-worker
                image: *image
                volumeMounts: [{ name: islands, mountPath: /islands }]
                envFrom: *settings # so that hosts start after a relaunch, without a new deployment
                env: &env
                  - *reconnect
                  - *zone
                  - name: RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S
                    value: "290"
                resources:
                  limits: { cpu: "2", memory: 8Gi }
                  requests: { cpu: "2", memory: 8Gi }
    - groupName: citizen-2
      <<: *group
      template:
        spec:
          volumes: [{ name: islands, persistentVolumeClaim: { claimName: paxos-ray-citizen-2 } }]
          <<: *pod
    - groupName: citizen-3
      <<: *group
      template:
        spec:
          volumes: [{ name: islands, persistentVolumeClaim: { claimName: paxos-ray-citizen-3 } }]
          <<: *pod
    - groupName: citizen-4
      <<: *group
      template:
        spec:
          volumes: [{ name: islands, persistentVolumeClaim: { claimName: paxos-ray-citizen-4 } }]
          <<: *pod
    - groupName: citizen-5
      <<: *group
      template:
        spec:
          volumes: [{ name: islands, persistentVolumeClaim: { claimName: paxos-ray-citizen-5 } }]
          <<: *pod
---
# The claims use the default storage class, which needs `volumeBindingMode: WaitForFirstConsumer`
# so that the disks spread with their pods. For their size, see docs/storage.md, "Disk space".
# They outlive the RayCluster, but `kubectl delete -f` on this file deletes them and the island.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: paxos-ray-citizen-1 }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 50Gi } } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: paxos-ray-citizen-2 }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 50Gi } } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: paxos-ray-citizen-3 }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 50Gi } } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: paxos-ray-citizen-4 }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 50Gi } } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: paxos-ray-citizen-5 }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 50Gi } } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: paxos-ray-citizens
spec:
  minAvailable: 4
  selector:
    matchLabels: { pool: island }
---
# Resumes the island from its volumes, unless it is already running. The command runs on the head,
# and is retried until enough pods have joined. It never creates an empty island: the guide shows
# the first launch.
apiVersion: batch/v1
kind: Job
metadata:
  name: shop-launch
spec:
  backoffLimit: 10
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: launch
          image: registry.example.com/paxos-ray:0.1
          command: [ray, job, submit, "--address=http://paxos-ray-head-svc:8265", --]
          args:
            - paxos-ray
            - launch
            - shop
            - --citizens=5
            - --storage=/islands
            - --label-selector=pool=island
            - --get-if-exists
            - --no-create
          env:
            - name: RAY_AUTH_MODE
              value: token
            - name: RAY_AUTH_TOKEN
              valueFrom:
                secretKeyRef: { name: paxos-ray-token, key: auth_token }
          resources:
            limits: { memory: 1Gi }
            requests: { cpu: 100m, memory: 1Gi }
