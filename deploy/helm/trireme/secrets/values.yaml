# The name of Trireme's own release. The Secrets are RELEASE-ca, RELEASE-tls and RELEASE-auth.
release: mq

# More DNS names for the certificate, such as that of a load balancer. It always has the names of the Services.
hostNames: []
