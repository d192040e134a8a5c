# A patch for the running DaemonSet. All nodes remove tsflannel's routes, devices, rules and CNI configuration at once, and a
# pod is ready when its node is clean. docs/guides/kubernetes.md has the commands.
spec:
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: { maxUnavailable: 100%, maxSurge: 0 }
  template:
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: kube-flannel
          command: [sh, -ec, "tsflannel down; touch /tmp/removed; exec sleep infinity"]
          args: null
          livenessProbe: null
          readinessProbe:
            httpGet: null
            exec:
              command: [test, -e, /tmp/removed]
            periodSeconds: 2
