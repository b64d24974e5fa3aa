package support

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/version"
)

const (
	manifestName   = "manifest.json"
	maxNameBytes   = 240
	maxReasonBytes = 500
)

// unsafeInName matches what could make a name leave the archive's directory, or trouble a shell.
var unsafeInName = regexp.MustCompile(`[^\pL\pN_./-]|\.\.+|//+|/$|^/|^$`)

// Manifest is the file manifest.json of a bundle.
type Manifest struct {
	CreatedAt time.Time `json:"created_at"`
	// Release is that of the CLI.
	Release string `json:"release"`
	// Files and Bytes do not count the manifest. Bytes is the size before compression.
	Files   int       `json:"files"`
	Bytes   int64     `json:"bytes"`
	Missing []Missing `json:"missing"`
}

// Missing is a file or directory that a bundle lacks.
type Missing struct {
	Name   string `json:"name"`
	Reason string `json:"reason"`
}

// Archive writes a bundle as a tar.gz file with the single directory pelorus-support.
type Archive struct {
	gzip     *gzip.Writer
	tar      *tar.Writer
	maxBytes int64
	names    map[string]int
	manifest Manifest
	err      error
}

// NewArchive starts an archive whose files have at most maxBytes before compression.
func NewArchive(w io.Writer, maxBytes int64) *Archive {
	compressed := gzip.NewWriter(w)
	return &Archive{
		gzip: compressed, tar: tar.NewWriter(compressed), maxBytes: maxBytes, names: map[string]int{manifestName: 1},
		manifest: Manifest{
			CreatedAt: time.Now().UTC().Truncate(time.Second), Release: version.Version, Missing: []Missing{},
		},
	}
}

// Add writes an entry, or lists it as missing. Close reports write errors.
func (a *Archive) Add(e Entry) {
	// Names come from other hosts, and from users who create databases.
	name := unsafeInName.ReplaceAllString(prose.Clip(e.Name, maxNameBytes), "_")
	if a.manifest.Bytes+int64(len(e.Text)) > a.maxBytes {
		e.Missing = "the bundle has reached its size limit; raise --max-mib"
	}
	if e.Missing != "" {
		a.manifest.Missing = append(a.manifest.Missing, Missing{name, prose.Clip(e.Missing, maxReasonBytes)})
		return
	}
	a.names[name]++
	if n := a.names[name]; n > 1 { // two gateways can have the same name
		name = fmt.Sprintf("%s~%d", name, n)
	}
	a.manifest.Files++
	a.manifest.Bytes += int64(len(e.Text))
	a.write(name, e.Text)
}

func (a *Archive) write(name, text string) {
	if a.err != nil {
		return
	}
	a.err = a.tar.WriteHeader(&tar.Header{
		Name: "pelorus-support/" + name, Mode: 0o600, Size: int64(len(text)), ModTime: a.manifest.CreatedAt,
	})
	if a.err == nil {
		_, a.err = io.WriteString(a.tar, text)
	}
}

// Close writes the manifest and returns it, with the first write error.
func (a *Archive) Close() (Manifest, error) {
	slices.SortFunc(a.manifest.Missing, func(x, y Missing) int { return strings.Compare(x.Name, y.Name) })
	text, err := indented(a.manifest)
	a.write(manifestName, text)
	return a.manifest, cmp.Or(err, a.err, a.tar.Close(), a.gzip.Close())
}
