# A small shop with three mistakes, for `wherry why` and the dashboard to find. Its images do not
# exist, so it is for hollow nodes: wherry up --runtime hollow --nodes 3 --hollow-check-references
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 21
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: shop/web:1.4
          resources: {requests: {cpu: 2, memory: 4Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart}
spec:
  replicas: 3
  selector: {matchLabels: {app: cart}}
  template:
    metadata: {labels: {app: cart}}
    spec:
      containers:
        - name: cart
          image: shop/cart:1.4
          envFrom: [{configMapRef: {name: cart-settings}}]   # nobody has created it
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: reports}
spec:
  selector: {matchLabels: {app: reports}}
  template:
    metadata: {labels: {app: reports}}
    spec:
      containers:
        - name: reports
          image: shop/reports:1.4
          resources: {requests: {cpu: 40}}   # a hollow node has 32
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: search}
spec:
  replicas: 4
  selector: {matchLabels: {app: search}}
  template:
    metadata: {labels: {app: search}}
    spec:
      containers:
        - name: search
          image: shop/search:1.4
          ports: [{containerPort: 8080}]
          resources: {requests: {cpu: 2, memory: 8Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: search}
spec:
  selector: {app: serach}   # a typing error
  ports: [{port: 8080}]
