spec:
  template:
    spec:
      containers:
      - {name: side, image: "busybox"}
