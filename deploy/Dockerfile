# The program alone: no shell, no libraries, nobody but a user without rights. `./image` builds it.
FROM scratch
COPY ticketing /usr/bin/ticketing
# A volume that is mounted here for the first time belongs to that user, too.
COPY --chown=65532:65532 state /var/lib/ticketing
USER 65532:65532
ENTRYPOINT ["/usr/bin/ticketing"]
CMD ["--help"]
