# A Ray cluster for islands, on Kubernetes by KubeRay: docs/deployment.md, "On Kubernetes".
#
# KubeRay 1.6 or newer. Before the first `kubectl apply -f docs/kuberay.yaml`:
#     kubectl create secret generic paxos-ray-token --from-literal=auth_token="$(openssl rand -hex 32)"
#     kubectl create secret generic paxos-ray-redis --from-literal=password=…
#     kubectl create secret generic shop-settings --from-env-file=.env
# and below the image (see kuberay.Dockerfile), and the address of a Redis that is backed up.

apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: paxos-ray
spec:
  rayVersion: "2.60.0"

  # Every process of the cluster has the token, and refuses whoever has not.
  authOptions:
    mode: token
    secretName: paxos-ray-token

  # What Ray's control service knows outlives the head, which may be started anew elsewhere while
  # citizens go on. When this cluster is deleted, KubeRay deletes that, too.
  gcsFaultToleranceOptions:
    redisAddress: redis:6379
    redisPassword:
      valueFrom:
        secretKeyRef: { name: paxos-ray-redis, key: password }

  enableInTreeAutoscaling: true
  autoscalerOptions:
    version: v2
    # A node on which a process of an island runs never counts as idle.
    idleTimeoutSeconds: 900
    upscalingMode: Conservative

  # Ray's control plane, and no citizens: islands avoid a node without CPUs.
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
            # The application's settings, which `paxos-ray deploy --env` passes to the hosts.
            envFrom:
              - secretRef: { name: shop-settings, optional: true }
            env:
              # Who cannot reach the head waits for ten minutes before it gives up.
              - &reconnect
                name: RAY_gcs_rpc_server_reconnect_timeout_s
                value: "600"
              # Becomes the node's label ray.io/availability-zone, by which citizens spread. Kubernetes
              # 1.35 copies it from the node to the pod; before that, give the pods of a zone a
              # group of their own and write the zone here.
              - &zone
                name: RAY_NODE_ZONE
                valueFrom:
                  fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }

  workerGroupSpecs:
    # Five citizens on five machines over the zones, and two more while an island grows to seven.
    # `--label-selector pool=island` keeps an island in this group.
    - groupName: citizens
      replicas: 5
      minReplicas: 5
      maxReplicas: 7
      labels: { ray.io/market-type: on-demand, pool: island }
      rayStartParams: {}
      template:
        spec:
          shareProcessNamespace: true # so that orphaned processes are reaped
          # Two of them on one machine would be lost at once; and a zone takes a minority with it.
          topologySpreadConstraints:
            - topologyKey: kubernetes.io/hostname
              maxSkew: 1
              minDomains: 7
              whenUnsatisfiable: DoNotSchedule
              labelSelector: &citizens
                matchLabels: { ray.io/cluster: paxos-ray, ray.io/group: citizens }
            - topologyKey: topology.kubernetes.io/zone
              maxSkew: 1
              whenUnsatisfiable: DoNotSchedule
              labelSelector: *citizens
          # On SIGTERM, Ray drains the node so that its citizen and hosts can move first. Allow enough
          # time to copy the state, and change Ray's drain timeout below along with this.
          terminationGracePeriodSeconds: &grace 300
          # For islands that are stored (docs/storage.md) with storage="/islands", remove the `#` at
          # the beginning of lines. The directory is on the disk of the machine, and stays when the
          # pod ends. Some clusters forbid such volumes. Every group that the island may use needs it;
          # the head does not.
#          volumes: &volumes
#            - name: islands
#              hostPath: { path: /var/lib/paxos-ray, type: DirectoryOrCreate }
#          initContainers: &owner
#            - name: owner
#              image: *image
#              command: [chown, ray, /islands]
#              securityContext: { runAsUser: 0 }
#              volumeMounts: [{ name: islands, mountPath: /islands }]
          containers:
            - name: ray-worker
#              volumeMounts: [{ name: islands, mountPath: /islands }]
              image: *image
              env: &env
                - *reconnect
                - *zone
                # Just under the grace period. By default, Ray stops the node after 30 s.
                - name: RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S
                  value: "290"
              resources:
                limits: { cpu: "2", memory: 8Gi }
                requests: { cpu: "2", memory: 8Gi }

    # Work that may be lost at any time, on spot machines. Islands avoid them by their label.
    - groupName: spot
      replicas: 0
      minReplicas: 0
      maxReplicas: 4
      labels: { ray.io/market-type: spot }
      rayStartParams: {}
      template:
        spec:
          terminationGracePeriodSeconds: *grace
          shareProcessNamespace: true # so that orphaned processes are reaped
#          volumes: *volumes
#          initContainers: *owner
          containers:
            - name: ray-worker
#              volumeMounts: [{ name: islands, mountPath: /islands }]
              image: *image
              env: *env
              resources:
                limits: { cpu: "4", memory: 8Gi }
                requests: { cpu: "4", memory: 8Gi }
          # What marks the machines of your provider that may be taken away.
          nodeSelector: { karpenter.sh/capacity-type: spot }

    # Pods that start when a step or a host asks for a GPU. Islands avoid them, so they are released
    # when that work is done.
    - groupName: gpu
      replicas: 0
      minReplicas: 0
      maxReplicas: 2
      labels: { ray.io/market-type: on-demand }
      rayStartParams: {}
      template:
        spec:
          terminationGracePeriodSeconds: *grace
          shareProcessNamespace: true # so that orphaned processes are reaped
#          volumes: *volumes
#          initContainers: *owner
          containers:
            - name: ray-worker
#              volumeMounts: [{ name: islands, mountPath: /islands }]
              image: *image
              env: *env
              resources:
                limits: { cpu: "4", memory: 16Gi, nvidia.com/gpu: "1" }
                requests: { cpu: "4", memory: 16Gi, nvidia.com/gpu: "1" }
---
# Evictions, as by `kubectl drain` or an upgrade of the machines, take one pod of the group at a time.
# This is a number of pods, and not `maxUnavailable`, which needs an owner that Kubernetes can scale.
# Keep it at one less than the group's `replicas`.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: paxos-ray-citizens
spec:
  minAvailable: 4
  selector:
    matchLabels: { ray.io/cluster: paxos-ray, ray.io/group: citizens }
