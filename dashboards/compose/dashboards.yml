apiVersion: 1
providers:
  - name: idem
    type: file
    options:
      path: /etc/idem
