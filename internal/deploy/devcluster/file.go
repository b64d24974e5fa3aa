package devcluster

import (
	"cmp"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"path/filepath"
	"slices"

	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// Limits for a single machine; larger values are most likely typos.
	maxGateways = 16
	maxTablets  = 200
	// maxFileBytes applies to the files that `up` reads.
	maxFileBytes = 16 << 20

	defaultDocument = "keyspaces:\n  - name: commerce\n    shards: 2\n"
)

// File is a cluster file; see package spec.
type File struct {
	Text string `json:"text"`
	// Dir is the absolute path to which its schema and vschema files are relative.
	Dir string `json:"dir,omitempty"`

	spec *spec.Spec
}

// ReadFile reads and validates a cluster file.
func ReadFile(path string) (*File, error) {
	text, err := readText(path)
	if err != nil {
		return nil, fmt.Errorf("read the cluster file: %w", err)
	}
	f := &File{Text: text}
	if f.Dir, err = filepath.Abs(filepath.Dir(path)); err != nil {
		return nil, fmt.Errorf("find the directory of %s: %w", path, err)
	}
	if err := f.parse(); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return f, nil
}

func (f *File) parse() (err error) {
	f.spec, err = spec.Parse(f.Text)
	return err
}

// path resolves the name of a schema or vschema file, which may be empty.
func (f *File) path(name string) string {
	if name == "" || filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(f.Dir, name)
}

// edited returns a changed copy of the file. If nothing changes, it keeps the text, with its
// comments and line numbers.
func (f File) edited(edit func(*spec.Spec)) (*File, error) {
	if err := f.parse(); err != nil {
		return nil, err
	}
	before := f.spec.Document()
	edit(f.spec)
	if after := f.spec.Document(); after != before {
		f.Text = after
	}
	err := f.parse()
	if fault, ok := errors.AsType[*spec.Error](err); ok {
		fault.Line = 0 // the user has never seen this text
	}
	return &f, err
}

// sameAs reports whether two files ask the reconciler for the same cluster.
func (f *File) sameAs(other *File) bool {
	normalized := func(s spec.Spec) string {
		s.Flavor = "" // it cannot change, and auto can mean either
		s.Cells = cellsOf(&s)
		s.Gateways = max(s.Gateways, 1)
		s.Controls = max(s.Controls, 1)
		s.Keyspaces = slices.Clone(s.Keyspaces)
		for i := range s.Keyspaces {
			k := &s.Keyspaces[i]
			k.Replicas = new(k.ReplicaCount())
			// Other numbers usually stand for uneven ranges, so a list of even ones is an edit.
			if isPowerOfTwo := bits.OnesCount(uint(len(k.Shards.Ranges))) == 1; isPowerOfTwo {
				k.Shards.IsCount = false
			}
			k.Schema, k.VSchema = "", ""
		}
		return s.Document()
	}
	return normalized(*f.spec) == normalized(*other.spec)
}

func cellsOf(s *spec.Spec) []string {
	if len(s.Cells) == 0 {
		return []string{spec.DefaultCell}
	}
	return s.Cells
}

func tabletCount(s *spec.Spec) (n int) {
	for _, k := range s.Keyspaces {
		n += len(k.Shards.Ranges) * (1 + k.ReplicaCount() + k.Rdonly)
	}
	return n
}

// requestedFile combines the options with the file of the last `up`, if there was one.
func (o Options) requestedFile(last *File) (*File, error) {
	standard := &File{Text: defaultDocument}
	if err := standard.parse(); err != nil {
		return nil, err
	}
	return cmp.Or(o.File, last, standard).edited(func(s *spec.Spec) {
		if len(s.Keyspaces) == 0 {
			s.Keyspaces = standard.spec.Keyspaces
		}
		if len(o.Cells) > 0 {
			s.Cells = o.Cells
		}
		if s.Flavor != "" {
			s.Flavor = cmp.Or(o.Flavor, s.Flavor)
		}
		if o.EditKeyspace != nil {
			o.EditKeyspace(&s.Keyspaces[0])
		}
	})
}

// Validate returns an error if the options could not describe a new cluster.
func (o Options) Validate() error {
	if err := (&spec.Spec{Flavor: o.Flavor}).Validate(); err != nil {
		return err
	}
	f, err := o.requestedFile(nil)
	if err != nil {
		return err
	}
	if f.spec.Gateways > maxGateways {
		return f.spec.Errorf("gateways", "a local cluster has at most %d", maxGateways)
	}
	if n := tabletCount(f.spec); n > maxTablets {
		return fmt.Errorf("%d tablets exceed the limit of %d for a local cluster", n, maxTablets)
	}
	return f.checkSchemas()
}

// checkSchemas validates the schema and vschema files as far as is possible without a server. The
// files must exist until they have been applied.
func (f *File) checkSchemas() error {
	for _, k := range f.spec.Keyspaces {
		if k.Schema != "" {
			if _, err := readText(f.path(k.Schema)); err != nil {
				return fmt.Errorf("schema of keyspace %s: %w", k.Name, err)
			}
		}
		if k.VSchema == "" {
			continue
		}
		doc, err := readText(f.path(k.VSchema))
		if err != nil {
			return fmt.Errorf("vschema of keyspace %s: %w", k.Name, err)
		}
		if _, err := vschema.Parse(doc); err != nil {
			return fmt.Errorf("vschema of keyspace %s: %s: %w", k.Name, k.VSchema, err)
		}
	}
	return nil
}

// readText reads a cluster, schema or vschema file.
func readText(path string) (string, error) {
	st, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if st.Size() > maxFileBytes {
		return "", fmt.Errorf("%s has %d bytes, the limit is %d", path, st.Size(), maxFileBytes)
	}
	b, err := os.ReadFile(path)
	return string(b), err
}
