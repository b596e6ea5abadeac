/** Return whether a URL's `hostname` is localhost, a name under it (RFC 6761), in 127.0.0.0/8, or ::1. */
export const isLoopback = (hostname) =>
  /(^|\.)localhost\.?$|^127(\.\d+){3}$|^\[::(1|ffff:7f[0-9a-f]{2}:[0-9a-f]+)\]$/.test(hostname);
