# Needs the directory `cluster` from `quorate init`. See docs/operations/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quorate
resources:
  - nodes.yaml
  - network-policy.yaml
  # - workers.yaml
# Only while you restore into the volumes:
# patches: [{path: waiting.json, target: {kind: StatefulSet, name: quorate}}]
images:
  - {name: quorate, newName: example.invalid/quorate, newTag: 0.7.0}  # where you pushed the image
generatorOptions: {disableNameSuffixHash: true}  # nodes reload certificates without a restart
configMapGenerator:
  - name: quorate-client
    literals:
      - QUORATE_AT=quorate-0.quorate.quorate.svc:6380,quorate-1.quorate.quorate.svc:6380,quorate-2.quorate.quorate.svc:6380
      - QUORATE_AUTHORITY=/etc/quorate/ca.pem
secretGenerator:
  # A pod reads the file that has its name.
  - name: quorate-nodes
    files: [
      quorate-0.toml=cluster/node-1.toml, cluster/node-1.pem, cluster/node-1.key,
      quorate-1.toml=cluster/node-2.toml, cluster/node-2.pem, cluster/node-2.key,
      quorate-2.toml=cluster/node-3.toml, cluster/node-3.pem, cluster/node-3.key,
      # cluster/postgresql.pem, cluster/postgresql.key,  # with --run-postgresql
      cluster/ca.pem, cluster/backup-key]
  - {name: quorate-client, files: [cluster/ca.pem]}
  - {name: quorate-backup, envs: [cluster/s3-env]}  # the AWS_* variables
  - {name: quorate-monitor, files: [cluster/ca.pem, cluster/http-password]}
