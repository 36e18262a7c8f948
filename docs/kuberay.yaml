# A Ray cluster for in-memory islands: docs/deployment.md, "On Kubernetes". For a stored island, use
# kuberay-stored.yaml instead.
#
# Requires KubeRay 1.6 or newer. Set the image (see kuberay.Dockerfile) and the address of a Redis
# server that is backed up. Then create these secrets:
#     kubectl create secret generic paxos-ray-token --from-literal=auth_token="$(openssl rand -hex 32)"
#     kubectl create secret generic paxos-ray-redis --from-literal=password=…
#     kubectl create secret generic shop-settings --from-env-file=.env

apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: paxos-ray
spec:
  rayVersion: "2.61.0"

  # Every Ray process requires this token and rejects callers without it.
  authOptions:
    mode: token
    secretName: paxos-ray-token

  # The head stores its state in Redis, so it can restart elsewhere while the citizens keep running.
  # KubeRay deletes that state along with the cluster.
  gcsFaultToleranceOptions:
    redisAddress: redis:6379
    redisPassword:
      valueFrom:
        secretKeyRef: { name: paxos-ray-redis, key: password }

  enableInTreeAutoscaling: true
  autoscalerOptions:
    version: v2
    # A node that runs any of an island's processes never counts as idle.
    idleTimeoutSeconds: 900
    upscalingMode: Conservative

  # The head runs no citizens, because islands avoid nodes without CPUs.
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
              # Processes wait ten minutes for an unreachable head before they exit.
              - &reconnect
                name: RAY_gcs_rpc_server_reconnect_timeout_s
                value: "600"
              # Sets the Ray label ray.io/availability-zone, which islands use to spread citizens.
              # Kubernetes 1.35 copies the zone from the machine to the pod. On earlier versions,
              # pin a worker group to each zone and set the value there.
              - &zone
                name: RAY_NODE_ZONE
                valueFrom:
                  fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }

  workerGroupSpecs:
    # `--label-selector pool=island` keeps an island in this group. Its size is fixed, because each
    # pod added by the autoscaler would let the disruption budget below evict one more citizen.
    - groupName: citizens
      replicas: 5
      minReplicas: 5
      maxReplicas: 5
      labels: { ray.io/market-type: on-demand, pool: island }
      rayStartParams: {}
      template:
        spec:
          shareProcessNamespace: true # so that orphaned processes are reaped
          # Pods never share a machine. Spreading across zones is only a preference, so that pods
          # still start if zones are unlabeled, uneven or down. The selectors do not name the
          # cluster, because a RayService or RayJob renames it.
          topologySpreadConstraints:
            - topologyKey: kubernetes.io/hostname
              maxSkew: 1
              minDomains: 100 # more than `replicas`, or pods would share when machines run out
              whenUnsatisfiable: DoNotSchedule
              labelSelector: &citizens
                matchLabels: { pool: island }
              matchLabelKeys: [ray.io/cluster]
            - topologyKey: topology.kubernetes.io/zone
              maxSkew: 1
              whenUnsatisfiable: ScheduleAnyway
              labelSelector: *citizens
              matchLabelKeys: [ray.io/cluster]
          # On SIGTERM, Ray drains the node so that its citizen and hosts can move first. Allow enough
          # time to copy the state, and change Ray's drain timeout below along with this.
          terminationGracePeriodSeconds: &grace 300
          containers:
            - name: ray-worker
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

    # Spot machines, for work that can be interrupted. The label tells islands to avoid them.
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
          containers:
            - name: ray-worker
              image: *image
              env: *env
              resources:
                limits: { cpu: "4", memory: 8Gi }
                requests: { cpu: "4", memory: 8Gi }
          # Replace this with your provider's label for spot machines.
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
          containers:
            - name: ray-worker
              image: *image
              env: *env
              resources:
                limits: { cpu: "4", memory: 16Gi, nvidia.com/gpu: "1" }
                requests: { cpu: "4", memory: 16Gi, nvidia.com/gpu: "1" }
---
# Limits evictions, such as those of `kubectl drain`, to one citizen pod at a time. Keep
# `minAvailable` at one less than the number of these pods. `maxUnavailable` does not work here,
# because Kubernetes cannot scale a RayCluster. The budget counts every pod in the namespace with
# this label, so give another cluster its own namespace or `pool`.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: paxos-ray-citizens
spec:
  minAvailable: 4
  selector:
    matchLabels: { pool: island }
