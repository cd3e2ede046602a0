# Three store nodes in Kubernetes, with TLS and users. Build the Containerfile, push the image to your registry, and
# put its name in `image` below. Then run these commands, with your namespace in place of "default":
#
#   umask 077
#   new='openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256'
#   $new -subj /CN=store-ca -days 3650 -keyout ca.key -out ca.crt -addext keyUsage=critical,keyCertSign
#   $new -subj /CN=store -days 365 -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key \
#       -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth \
#       -addext 'subjectAltName=DNS:*.store.default.svc,DNS:store-redis.default.svc'
#   openssl rand -hex 16 >shop.password
#   echo 'store node' >users
#   echo "shop write=* publish=* subscribe=* password=$(storeserver --hash-password <shop.password)" >>users
#   kubectl create secret generic store-tls --from-file=ca.crt --from-file=tls.crt --from-file=tls.key
#   kubectl create secret generic store-users --from-file=users
#   kubectl apply -f kubernetes.yaml
#   kubectl rollout status statefulset/store
#   kubectl exec store-0 -- storestatus
#
# Give a Redis client the Sentinel store-redis.default.svc:26379, the master name "store" and ca.crt. For the master, it
# also needs the user "shop" and the password. The nodes reread changed secrets by themselves.

# Gives each pod a name.
apiVersion: v1
kind: Service
metadata:
  name: store
spec:
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: store}
  ports:
    - {name: thrift, port: 9900}
    - {name: redis, port: 6379}
    - {name: sentinel, port: 26379}
    - {name: https, port: 9980}
---
# One address for all Sentinels, and for Redis clients without Sentinel support.
# It includes a dead machine until Kubernetes notices the loss.
apiVersion: v1
kind: Service
metadata:
  name: store-redis
spec:
  selector: {app: store}
  ports:
    - {name: redis, port: 6379}
    - {name: sentinel, port: 26379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: store
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: store}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: store
spec:
  serviceName: store
  replicas: 3
  # At the first start and after a crash of all pods, no pod is ready until a second one runs. The default policy
  # would wait for the first pod forever.
  podManagementPolicy: Parallel
  # Lets a pod's old address expire from DNS caches before a rolling restart takes the next pod.
  minReadySeconds: 30
  selector:
    matchLabels: {app: store}
  template:
    metadata:
      labels: {app: store}
    spec:
      # A node hands its keys over before it exits.
      terminationGracePeriodSeconds: 600
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: store}
      containers:
        - name: store
          image: registry.example.com/thrifty-p2p
          args:
            - --wait-for-peers
            - --cluster-size=3
            - --users=/etc/store/users
            # If your pods have IPv6 addresses, write [::] for 0.0.0.0.
            - --http=0.0.0.0:9980
            - --redis=0.0.0.0:6379
            - --redis-client-certs=optional
            - --redis-sentinel=store
            - --redis-sentinel-port=26379
            # Clients compare this name with the certificate, which cannot list the changing addresses.
            - --redis-advertise=$(POD).store.$(NAMESPACE).svc:6379
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            # The service's own name may list just one pod at first, and that pod would start a cluster alone.
            # More replicas can use the same list. Keep the names complete, with your cluster's domain, or a missing pod
            # is looked up on the internet.
            - name: THRIFTY_PEER
              value: "store-0.store.$(NAMESPACE).svc.cluster.local,store-1.store.$(NAMESPACE).svc.cluster.local,store-2.store.$(NAMESPACE).svc.cluster.local"
            # The root file system is read-only, and a large dump for stdout waits in a file.
            - {name: TMPDIR, value: /data}
            # With TLS, a caller needs a certificate wherever it runs, so THRIFTY_TRUST is not needed.
            - {name: THRIFTY_TLS_CERT, value: /etc/store/tls.crt}
            - {name: THRIFTY_TLS_KEY, value: /etc/store/tls.key}
            - {name: THRIFTY_TLS_CA, value: /etc/store/ca.crt}
          ports:
            - {name: thrift, containerPort: 9900}
            - {name: redis, containerPort: 6379}
            - {name: sentinel, containerPort: 26379}
            - {name: https, containerPort: 9980}
          # The health checks need no client certificate. A node answers them once it has read its data directory.
          startupProbe:
            httpGet: {scheme: HTTPS, port: 9980, path: /livez}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Not /servingz, because a restart does not help a node that is waiting for the others.
          livenessProbe:
            httpGet: {scheme: HTTPS, port: 9980, path: /livez}
            timeoutSeconds: 5
            failureThreshold: 6
          # Not /readyz, which fails on all pods when the store is full, so that no client could delete keys.
          readinessProbe:
            httpGet: {scheme: HTTPS, port: 9980, path: /servingz}
            periodSeconds: 2
            timeoutSeconds: 2
          # Keys and values may take about half of the memory limit. A CPU limit would delay all writes.
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /etc/store, readOnly: true}
      volumes:
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret: {name: store-tls}
              - secret: {name: store-users}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 4Gi}
