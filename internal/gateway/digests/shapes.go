package digests

import (
	"bytes"
	"math/rand/v2"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Shape is the normalized form of all statements with one fingerprint. It is immutable.
type Shape struct {
	parse.Normalized
	// Exempt is true for the statements that release locks or inspect the cluster, and for those
	// that read the previous statement's warnings. No query rule applies to them.
	Exempt bool

	fingerprint parse.Digest
}

// invalid stands for all statements with syntax errors. After a misplaced quote, the content of a
// string would look like names, so none of their text is kept.
var invalid = &Shape{Normalized: parse.Normalized{Text: "(statement with a syntax error)"}}

// hiddenName matches the name of a hidden variable of stored code, up to the end of its secret.
var hiddenName = regexp.MustCompile(regexp.QuoteMeta(props.HiddenPrefix) + `[0-9a-f]+`)

// NewShape normalizes a statement.
func NewShape(sql []byte, mode parse.Mode) *Shape {
	// Each gateway process has another secret. Query rules and the strikes of crashes need a digest
	// that is the same on all of them.
	if bytes.Contains(sql, []byte(props.HiddenPrefix)) {
		sql = hiddenName.ReplaceAllLiteral(sql, []byte(props.HiddenPrefix))
	}
	n, ok := parse.Normalize(sql, mode)
	if !ok || n.Text == "" {
		return &Shape{Normalized: invalid.Normalized}
	}
	s := &Shape{Normalized: n}
	switch verb, rest, _ := strings.Cut(n.Text, " "); verb {
	case "COMMIT", "ROLLBACK", "UNLOCK", "KILL", "GET":
		s.Exempt = true
	case "SHOW":
		for _, subject := range [...]string{"PELORUS ", "WARNINGS", "ERRORS", "COUNT"} {
			s.Exempt = s.Exempt || strings.HasPrefix(strings.ToUpper(rest), subject)
		}
	}
	return s
}

// shapeCache is a set-associative cache of 4,096 shapes, which use at most 10 KB each. Clients
// cannot aim at one set, because fingerprints have a secret seed.
type shapeCache [1024][4]atomic.Pointer[Shape]

// Shape returns the shape of sql, which has the given fingerprint. It takes no lock, and allocates
// only if the fingerprint is new.
func (r *Recorder) Shape(fingerprint parse.Digest, sql []byte, mode parse.Mode) *Shape {
	set := &r.shapes[fingerprint.Hi%uint64(len(r.shapes))]
	var free *atomic.Pointer[Shape]
	for i := range set {
		if s := set[i].Load(); s == nil {
			free = &set[i]
		} else if s.fingerprint == fingerprint {
			return s
		}
	}
	if free == nil {
		free = &set[rand.N(len(set))]
	}
	s := NewShape(sql, mode)
	s.fingerprint = fingerprint
	free.Store(s)
	return s
}
