// Package web serves the files of the web console. They are built from the sources in the top-level
// directory web by `make console` and are committed, so that building Pelorus needs no Node.js.
//
// The files are public and hold no cluster data. The console gets that from the control API, with
// the credentials of its user.
package web

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"fmt"
	"io"
	"net/http"
	"strings"
)

//go:embed dist/*.gz
var dist embed.FS

// contentPolicy allows only the console's own files and requests to its own origin. Trusted Types
// make the browser refuse every assignment of text to an HTML sink, such as innerHTML.
const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; " +
	"trusted-types 'none'"

// Register adds the console's files to mux. The console keeps its current page in the URL fragment,
// so these are all its paths.
func Register(mux *http.ServeMux) {
	mux.Handle("GET /{$}", file("index.html", "text/html"))
	mux.Handle("GET /console/app.js", file("app.js", "text/javascript"))
	mux.Handle("GET /console/app.css", file("app.css", "text/css"))
	mux.Handle("GET /console/icon.svg", file("icon.svg", "image/svg+xml"))
	mux.Handle("GET /console/licenses.txt", file("licenses.txt", "text/plain"))
}

func file(name, contentType string) http.Handler {
	data, err := dist.ReadFile("dist/" + name + ".gz")
	if err != nil {
		return http.NotFoundHandler()
	}
	etag := fmt.Sprintf(`W/"%x"`, sha256.Sum256(data))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Type", contentType+"; charset=utf-8")
		h.Set("Content-Security-Policy", contentPolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-cache") // an upgrade changes the files but not their names
		h.Set("Vary", "Accept-Encoding")
		h.Set("ETag", etag)
		// A write fails only if the client has disconnected.
		if r.Header.Get("If-None-Match") == etag {
			w.WriteHeader(http.StatusNotModified)
		} else if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
			h.Set("Content-Encoding", "gzip")
			_, _ = w.Write(data)
		} else if plain, err := gzip.NewReader(bytes.NewReader(data)); err == nil {
			_, _ = io.Copy(w, plain)
		}
	})
}
