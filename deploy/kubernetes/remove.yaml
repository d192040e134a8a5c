# A patch for the running DaemonSet. All nodes remove tsflannel's routes, devices, rules and CNI configuration at once, and a
# pod is ready when its node is clean. docs/guides/kubernetes.md has the commands.
spec:
  minReadySeconds: 0
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: { maxUnavailable: 100%, maxSurge: 0 }
  template:
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: kube-flannel
          # Skips a node that this DaemonSet never served, where down would stop an agent started by init or join.
          command:
            - sh
            - -ec
            - |
              if [ -e /run/tsflannel/kubernetes/node.json ] || ls /etc/cni/net.d | grep -qx 09-tsflannel.conflist; then tsflannel down; fi
              touch /tmp/removed
              exec sleep infinity
          args: null
          livenessProbe: null
          readinessProbe:
            httpGet: null
            exec:
              command: [test, -e, /tmp/removed]
            periodSeconds: 2
