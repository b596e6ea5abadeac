# Traefik as a reverse proxy for Restante. Edit the host name and the certificate's paths, and run:
#   traefik --entryPoints.websecure.address=:443 --entryPoints.websecure.http.sanitizePath=false \
#     --providers.file.filename=/etc/traefik/restante.yaml
# Agents sign the path of each request, so Traefik must not sanitize it.
# On each Restante host, set RESTANTE_PUBLIC_URL=https://restante.example.com and RESTANTE_TRUSTED_PROXIES=1.
http:
  routers:
    restante:
      # /metrics and /health/ need no token, so keep them private.
      rule: Host(`restante.example.com`) && !Path(`/metrics`) && !PathPrefix(`/health/`)
      service: restante
      # Do not add `compress` or `buffering`. They hold back streams and delay notifications.
      middlewares: [restante-retry]
      tls: {}
  middlewares:
    # Wait about 30 s for a server that restarts. Traefik never retries a request that was already sent.
    restante-retry:
      retry: { attempts: 80, initialInterval: 250ms }
  services:
    restante:
      loadBalancer:
        servers:
          - url: http://127.0.0.1:8000
tls:
  certificates:
    - certFile: /etc/ssl/restante/fullchain.pem
      keyFile: /etc/ssl/restante/key.pem
