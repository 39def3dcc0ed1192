# A static binary that runs as an unprivileged user, with no shell or libraries. Build with `./image`.
FROM scratch
COPY ticketing /usr/bin/ticketing
COPY LICENSE-* /usr/share/licenses/ticketing/
# A new volume mounted here inherits this ownership.
COPY --chown=65532:65532 state /var/lib/ticketing
USER 65532:65532
ENTRYPOINT ["/usr/bin/ticketing"]
CMD ["--help"]
