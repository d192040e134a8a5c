# tsflannel for a cluster that has no pod network yet. docs/guides/kubernetes.md has the commands.
#
# The DaemonSet has the namespace and name of flannel's, but another selector, which Kubernetes refuses to change. So this
# file cannot replace flannel or start a second daemon beside it. takeover.yaml is for such a cluster.
#
# If you applied this file beside flannel, do NOT run "kubectl delete -f", which would delete flannel too. Instead:
#   kubectl -n kube-flannel delete configmap,serviceaccount,clusterrole,clusterrolebinding tsflannel
apiVersion: v1
kind: Namespace
metadata:
  name: kube-flannel
  labels:
    k8s-app: flannel
    pod-security.kubernetes.io/enforce: privileged
---
apiVersion: v1
kind: ConfigMap
metadata: { name: tsflannel, namespace: kube-flannel }
data:
  # Network must contain the podCIDR of every Node. host-gw falls back to VXLAN for nodes that it cannot reach directly.
  net-conf.json: |
    { "Network": "10.244.0.0/16", "Backend": { "Type": "host-gw" } }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: tsflannel, namespace: kube-flannel }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: tsflannel }
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get, list, watch] }
  # For the annotations and the condition NetworkUnavailable.
  - { apiGroups: [""], resources: [nodes/status], verbs: [patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: tsflannel }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tsflannel }
subjects:
  - { kind: ServiceAccount, name: tsflannel, namespace: kube-flannel }
---
apiVersion: apps/v1
kind: DaemonSet
metadata: { name: kube-flannel-ds, namespace: kube-flannel }
spec:
  selector:
    matchLabels: { app: tsflannel }
  template:
    metadata:
      labels: { app: tsflannel }
    spec:
      serviceAccountName: tsflannel
      hostNetwork: true
      priorityClassName: system-node-critical
      nodeSelector: { kubernetes.io/os: linux }
      # Every node needs the pod network, whatever its taints.
      tolerations:
        - operator: Exists
      containers:
        - name: kube-flannel
          image: registry.invalid/tsflannel
          args: [agent, --kube-subnet-mgr, --ip-masq, --healthz-ip=127.0.0.1, --healthz-port=6474]
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef: { fieldPath: spec.nodeName }
            # Refuses a node that flannel serves from another namespace, or as a part of k3s, and a node of another CNI plugin.
            - { name: TSFLANNEL_ADOPT_FLANNEL, value: "false" }
          securityContext:
            allowPrivilegeEscalation: false
            # With SELinux, an ordinary container may not write to the host's /run and /etc/cni/net.d.
            seLinuxOptions: { type: spc_t }
            capabilities:
              # The default capabilities stay, because some installers give /etc/cni/net.d to a user other than root.
              add: [NET_ADMIN, NET_RAW]
          # Stops a rollout at a node that reaches no other node.
          readinessProbe:
            httpGet: { host: 127.0.0.1, port: 6474, path: "/readyz?peer" }
            periodSeconds: 5
            timeoutSeconds: 5
          # Restarts an agent that has not responded for a minute. /healthz does not depend on the API server.
          livenessProbe:
            httpGet: { host: 127.0.0.1, port: 6474, path: /healthz }
            initialDelaySeconds: 60
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # This suits up to 500 nodes. For thousands, request 256Mi (docs/reference/performance.md).
          resources:
            requests: { cpu: 50m, memory: 128Mi }
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: config, mountPath: /etc/kube-flannel, readOnly: true }
            - { name: run, mountPath: /run/flannel }
            - { name: tsflannel-run, mountPath: /run/tsflannel }
            - { name: xtables-lock, mountPath: /run/xtables.lock }
            - { name: cni, mountPath: /etc/cni/net.d }
            # Only for naming a missing plugin.
            - { name: cni-plugin, mountPath: /opt/cni/bin, readOnly: true }
      volumes:
        - name: config
          configMap: { name: tsflannel }
        - name: run
          hostPath: { path: /run/flannel, type: DirectoryOrCreate }
        - name: tsflannel-run
          hostPath: { path: /run/tsflannel, type: DirectoryOrCreate }
        - name: xtables-lock
          hostPath: { path: /run/xtables.lock, type: FileOrCreate }
        - name: cni
          hostPath: { path: /etc/cni/net.d, type: DirectoryOrCreate }
        - name: cni-plugin
          hostPath: { path: /opt/cni/bin, type: DirectoryOrCreate }
