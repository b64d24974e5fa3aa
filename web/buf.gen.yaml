# Generates the TypeScript client. Paths are relative to the top of the repository.
version: v2
clean: true
plugins:
  - local: web/node_modules/.bin/protoc-gen-es
    out: web/gen
    opt: target=ts
