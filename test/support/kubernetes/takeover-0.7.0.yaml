# deploy/kubernetes/takeover.yaml as version 0.7.0 had it, for the test of an upgrade.
spec:
  template:
    spec:
      initContainers:
        - { name: install-cni-plugin, $patch: delete }
        - { name: install-cni, $patch: delete }
        - { name: tsflannel-down, $patch: delete }
      containers:
        - name: kube-flannel
          image: registry.invalid/tsflannel
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef: { fieldPath: spec.nodeName }
          readinessProbe:
            httpGet: null
            exec:
              command: [tsflannel, status, --wait, ready, --timeout, 20s]
            initialDelaySeconds: 0
            periodSeconds: 30
            timeoutSeconds: 30
          resources:
            requests: { cpu: 50m, memory: 128Mi }
            limits: null
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: tsflannel-run, mountPath: /run/tsflannel }
            - { name: xtables-lock, mountPath: /run/xtables.lock }
            - { name: cni, mountPath: /etc/cni/net.d }
            - { name: cni-plugin, mountPath: /opt/cni/bin, readOnly: true }
      volumes:
        - name: tsflannel-run
          hostPath: { path: /run/tsflannel, type: DirectoryOrCreate }
        - name: xtables-lock
          hostPath: { path: /run/xtables.lock, type: FileOrCreate }
