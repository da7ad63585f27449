# The application. The script `deploy` sets VERSION.
services:
  web:
    image: nginx:${VERSION}    # EDIT: your image
    ports: ["8080:80"]         # EDIT: after the colon, the port in the container
    restart: unless-stopped
    labels:
      serfd.service: web
      serfd.check.http: /      # EDIT: a path that answers while the application works
      serfd.check.interval: 2s
      serfd.check.show_body: "true"    # an alert has the first line of a failed check's answer
