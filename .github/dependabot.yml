version: 2
updates:
  - package-ecosystem: cargo
    directories: ["/", "/fuzz"]
    schedule:
      interval: weekly
    # Requirements in Cargo.toml are raised by hand, together with fuzz/Cargo.lock, which CI checks with --locked.
    # Several crates also have to move together, such as quinn, rustls, rcgen and aws-lc-rs.
    versioning-strategy: lockfile-only
    allow:
      - dependency-type: all
    groups:
      crates:
        patterns: ["*"]
    ignore:
      # It encodes released messages and files, and 3.0 does not compile.
      - dependency-name: bincode
      # It defines the format of gossip, and 0.12 and 0.13 do not permit our own transport.
      - dependency-name: chitchat
      # It defines the format of the history in released data folders.
      - dependency-name: sled
      # It has to be the version that chitchat uses.
      - dependency-name: zstd
        versions: [">= 0.14"]

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
