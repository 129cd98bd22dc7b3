apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: quorate}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: quorate}
  policyTypes: [Ingress, Egress]
  ingress:
    # 6380 and 7180 are for commands in `kubectl exec`.
    - ports: [{port: 7100}, {port: 6380}, {port: 7180}, {port: 5432}, {port: 7280}]
      from: [{podSelector: {matchLabels: {app.kubernetes.io/name: quorate}}}]
    - ports: [{port: 6380}, {port: 5432}]
      from:
        - podSelector: {matchLabels: {quorate-client: "true"}}
        - namespaceSelector: {matchLabels: {quorate-client: "true"}}
    - ports: [{port: 7180}]
      from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  egress:  # add your collector if the nodes export traces
    - ports: [{port: 7100}, {port: 6380}, {port: 7180}, {port: 5432}, {port: 7280}]
      to: [{podSelector: {matchLabels: {app.kubernetes.io/name: quorate}}}]
    - ports: [{port: 443}]  # backups to S3
    # Only for S3 without keys: the role of the instance, and EKS Pod Identity.
    # - ports: [{port: 80}]
    #   to: [{ipBlock: {cidr: 169.254.169.254/32}}, {ipBlock: {cidr: 169.254.170.23/32}}]
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
