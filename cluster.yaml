# A Ray cluster for islands, on AWS: `ray up cluster.yaml` (docs/deployment.md).
#
# Before the first `ray up`, on the machine that runs it:
#     pip install boto3                       and AWS credentials
#     ray get-auth-token --generate           writes ~/.ray/auth_token
#     ~/.ray/redis.env                        the Redis in which the head stores its state, as two
#         REDIS_ADDRESS=rediss://HOST:PORT    lines. The head must reach it, and it needs backups
#         REDIS_PASSWORD=…
#     chmod 600 ~/.ray/redis.env
# Then set the subnets and the image below. Each SubnetIds needs one of your subnets, all in
# different zones. They must give public addresses to their machines (MapPublicIpOnLaunch).
# Otherwise, set `use_internal_ips: true`, and connect the subnets to the internet by a NAT gateway.
#
# Run `ray` commands from the root of this checkout: the package is copied to every node from there.
#
# The head stores its state in Redis, so that the cluster survives if the head fails. Ray supports
# this officially only on KubeRay (docs/kuberay.yaml). Here, it is "at your own risk", and you need
# your own monitoring that restarts a failed head. Without Redis, the whole cluster and all its
# islands end with the head.

cluster_name: paxos-ray

# Not counting the head: five machines for five citizens, and more for other work.
max_workers: 9
upscaling_speed: 1.0
# A node on which a process of an island runs never counts as idle.
idle_timeout_minutes: 15

provider:
  type: aws
  region: us-west-2
  # Ray launches a node in the first zone that has room for it, so this list alone does not spread
  # the nodes. Instead, each node type for citizens has its own subnet below, and so its own zone.
  availability_zone: us-west-2a,us-west-2b,us-west-2c
  # Keep this true. The autoscaler gives up every machine whose raylet is dead, as after a reboot.
  # With true, it stops the machine and later restarts it with its disk. With false, it terminates
  # the machine. Stopped machines are reused only while their `node_config` and `auth` are
  # unchanged, so read docs/deployment.md, "Keeping the disks", before you edit those.
  cache_stopped_nodes: true

auth:
  ssh_user: ubuntu

head_node_type: head

available_node_types:
  # The head runs Ray's control plane. Without it, the running citizens continue, but no new ones
  # can be started. To protect it, it has an on-demand machine without citizens.
  head:
    resources: { "CPU": 0 }
    node_config:
      InstanceType: m7i.large
      # For an archive in S3: a role that may pass the workers' role to them.
      # IamInstanceProfile: { Name: paxos-ray-head }
      # Canonical's Ubuntu LTS for us-west-2. Images differ by region and become outdated: take the
      # current one for your region from https://cloud-images.ubuntu.com/locator/ec2/.
      ImageId: &image ami-0aff18ec83b712f05
      BlockDeviceMappings: &disk
        - DeviceName: /dev/sda1
          Ebs: { VolumeSize: 40, VolumeType: gp3 }

  # On-demand nodes in three zones: two, two and one. Citizens are spread over zones and nodes, so
  # if a zone fails, only a minority is lost. There are two families of machines, so that a shortage
  # or a fault of one of them does not affect all nodes. `--label-selector pool=island` keeps an
  # island on these nodes.
  citizen.a:
    min_workers: 2
    max_workers: 3
    resources: { "CPU": 2, "on_demand": 1 }
    labels: { "ray.io/market-type": "on-demand", "pool": "island" }
    node_config:
      InstanceType: m7i.large
      ImageId: *image
      BlockDeviceMappings: &kept_disk
        - DeviceName: /dev/sda1
          # The files of stored islands survive even if the machine is terminated.
          Ebs: { VolumeSize: 40, VolumeType: gp3, DeleteOnTermination: false }
      # For an archive in S3, uncomment this in all three citizen types before the first `ray up`.
      # See docs/deployment.md, "Access to an S3 archive".
      # IamInstanceProfile: { Name: paxos-ray-worker }
      SubnetIds: [subnet-0000000000000000a]

  citizen.b:
    min_workers: 2
    max_workers: 3
    resources: { "CPU": 2, "on_demand": 1 }
    labels: { "ray.io/market-type": "on-demand", "pool": "island" }
    node_config:
      InstanceType: m6a.large
      ImageId: *image
      BlockDeviceMappings: *kept_disk
      # IamInstanceProfile: { Name: paxos-ray-worker }
      SubnetIds: [subnet-0000000000000000b]

  citizen.c:
    min_workers: 1
    max_workers: 3
    resources: { "CPU": 2, "on_demand": 1 }
    labels: { "ray.io/market-type": "on-demand", "pool": "island" }
    node_config:
      InstanceType: m7i.large
      ImageId: *image
      BlockDeviceMappings: *kept_disk
      # IamInstanceProfile: { Name: paxos-ray-worker }
      SubnetIds: [subnet-0000000000000000c]

  # Spot machines, which can be lost at any time. They are for tasks and detached steps. Islands
  # avoid them by their label.
  worker.spot:
    min_workers: 0
    max_workers: 4
    resources: { "CPU": 4, "spot": 1 }
    labels: { "ray.io/market-type": "spot" }
    node_config:
      InstanceType: c7i.xlarge
      ImageId: *image
      BlockDeviceMappings: *disk
      InstanceMarketOptions: { MarketType: spot }

  # GPU machines, which start when a step or a host asks for a GPU. Islands avoid them, so they are
  # released when that work is done.
  worker.gpu:
    min_workers: 0
    max_workers: 2
    resources: { "CPU": 4, "GPU": 1 }
    labels: { "ray.io/market-type": "on-demand" }
    node_config:
      InstanceType: g6.xlarge
      # Replace it by an image with NVIDIA's driver.
      ImageId: *image
      BlockDeviceMappings: *disk

file_mounts:
  # The token for authentication. All nodes need the same one.
  "/home/ubuntu/.ray/auth_token": "~/.ray/auth_token"
  # The address and the password of the head's Redis. The head copies all files in this list to the
  # other nodes, but it empties this one first: see `initialization_commands`.
  "/home/ubuntu/.ray/redis.env": "~/.ray/redis.env"
  # The files of the checkout that are needed to install this package.
  "/home/ubuntu/paxos_ray/paxos_ray": "./paxos_ray"
  "/home/ubuntu/paxos_ray/pyproject.toml": "./pyproject.toml"
  "/home/ubuntu/paxos_ray/README.md": "./README.md"
  "/home/ubuntu/paxos_ray/LICENSE": "./LICENSE"

rsync_exclude: ["**/__pycache__/**"]

initialization_commands:
  # Only the head keeps the password. Before it starts other nodes, it moves the password to another
  # file, so that the file that is copied to them is empty. On the other nodes, this does nothing.
  - >-
    test ! -s ~/.ray/redis.env ||
    { install -m 600 ~/.ray/redis.env ~/.ray/redis.head.env && truncate -s 0 ~/.ray/redis.env; }
  # For all shells on the node. This must be at the top of .bashrc, because `ray exec` and `ray
  # attach` read only that part.
  - grep -qs RAY_AUTH_MODE ~/.bashrc || sed -i '1i export RAY_AUTH_MODE=token' ~/.bashrc

setup_commands:
  - chmod 700 ~/.ray && chmod 600 ~/.ray/auth_token ~/.ray/redis.env
  # uv installs the same Python on all nodes, whatever the image contains.
  - test -x ~/.local/bin/uv || curl -LsSf https://astral.sh/uv/install.sh | sh
  # The versions of Python and Ray are pinned only here. Ray refuses a node if one of them differs,
  # even in the last number. So a running cluster must keep its versions; for other ones, start a
  # new cluster. Ray's extra `default` is for the launcher and the autoscaler. The package itself
  # does not need it.
  - >-
    PYTHON=3.11.18 RAY=2.60.0;
    { test "$(~/venv/bin/python -V 2>&1)" = "Python $PYTHON" ||
    ~/.local/bin/uv venv --clear --python $PYTHON ~/venv; } &&
    ~/.local/bin/uv pip install -p ~/venv/bin/python --reinstall-package paxos-ray
    "$HOME/paxos_ray[http,archive,encryption]" "s3fs>=2025.3" "ray[default]==$RAY"
  - grep -qs venv/bin ~/.bashrc || sed -i '1i export PATH=$HOME/venv/bin:$PATH' ~/.bashrc

head_setup_commands:
  # The autoscaler on the head starts the other nodes. Its boto3 must be compatible with s3fs.
  - ~/.local/bin/uv pip install -p ~/venv/bin/python boto3 "s3fs>=2025.3"

# RAY_AUTH_MODE is also set for each command, so that a shell that does not read .bashrc cannot
# start a node without authentication.
#
# The head stores its state in Redis, so it can be restarted while the citizens continue. The other
# nodes wait ten minutes for it. Its machine must keep its address: see docs/deployment.md. The zone
# of each node is the one that the cloud reports.
#
# From Ray 2.61 on, the head can keep its state on its own disk instead, see docs/deployment.md: then
# write RAY_gcs_storage=rocksdb RAY_gcs_storage_path=/home/ubuntu/ray-head in place of the first two
# variables below, and leave out the password.
#
# `ray down` does not delete the state in Redis. Give the next cluster another
# RAY_external_storage_namespace. Otherwise, it would load the old state, and try to continue the
# old cluster.
head_start_ray_commands:
  - RAY_AUTH_MODE=token ~/venv/bin/ray stop
  - >-
    ulimit -n 65536; . ~/.ray/redis.head.env; RAY_REDIS_ADDRESS=$REDIS_ADDRESS
    RAY_external_storage_namespace=paxos-ray RAY_gcs_rpc_server_reconnect_timeout_s=600
    RAY_NODE_ZONE=$(cloud-init query availability_zone) RAY_AUTH_MODE=token
    ~/venv/bin/ray start --head --port=6379 --redis-password="$REDIS_PASSWORD"
    --autoscaling-config=~/ray_bootstrap_config.yaml --dashboard-host=127.0.0.1

worker_start_ray_commands:
  - RAY_AUTH_MODE=token ~/venv/bin/ray stop
  - >-
    ulimit -n 65536; RAY_gcs_rpc_server_reconnect_timeout_s=600
    RAY_NODE_ZONE=$(cloud-init query availability_zone) RAY_AUTH_MODE=token
    ~/venv/bin/ray start --address=$RAY_HEAD_IP:6379
