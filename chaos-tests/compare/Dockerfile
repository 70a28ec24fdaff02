# The app for Docker Swarm. The archive has its own Erlang runtime.
FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends curl libtinfo6 libstdc++6 && rm -rf /var/lib/apt/lists/*
ADD shop.tar.gz /opt/shop/
# The bad release is sick in the second replica.
RUN touch /opt/sick-2
HEALTHCHECK --interval=200ms --timeout=2s --retries=3 --start-period=10s CMD curl --fail --silent http://127.0.0.1:4000/health
COPY start.sh /usr/local/bin/start-shop
CMD ["start-shop", "/opt/shop"]
