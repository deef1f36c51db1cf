# strew as an image: `docker build -t strew .`; docs/install.md, "Containers", says how to run it.
FROM debian:bookworm-slim AS build
RUN apt-get update && apt-get install -y --no-install-recommends python3-venv
WORKDIR /src
COPY . .
# The context has no .git: --build-arg SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) gives strew the
# version of its commit. Without it, the version has the time of the newest file.
ARG SOURCE_DATE_EPOCH
RUN python3 -m venv /opt/strew \
    && /opt/strew/bin/pip install --no-cache-dir -c constraints.txt \
        '.[top,otel,postgres,cloud,csi]'

FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates python3 \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 7300 --user-group --no-create-home --home-dir /data strew \
    && install -d -o strew -g strew /data /files \
    && ln -s /opt/strew/share/doc/strew /usr/share/doc/strew
COPY --from=build /opt/strew /opt/strew
ENV PATH=/opt/strew/bin:/usr/bin:/bin \
    PYTHONDONTWRITEBYTECODE=1 \
    STREW_LISTEN=0.0.0.0 \
    STREW_DATA=/data \
    STREW_INTO=/files
USER 7300:7300
VOLUME ["/data", "/files"]
EXPOSE 7300/tcp 7300/udp 7301/tcp 7301/udp
STOPSIGNAL SIGTERM
# Any answer shows that the process lives.
HEALTHCHECK --start-period=30s CMD ["bash", "-c", "for port in 7300 7301; do { exec 3<>/dev/tcp/127.0.0.1/$port; } 2>&- && printf 'GET /healthz HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n' >&3 && read -rt 5 <&3 && exit; done; exit 1"]
ENTRYPOINT ["strew"]
CMD ["--help"]
