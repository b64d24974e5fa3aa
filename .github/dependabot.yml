version: 2
updates:
  - package-ecosystem: gomod
    directories: [/, /tools]
    schedule: {interval: monthly}
    groups:
      go: {patterns: ["*"]}
  - package-ecosystem: npm
    directory: /web
    schedule: {interval: monthly}
    groups:
      console: {patterns: ["*"]}
  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
