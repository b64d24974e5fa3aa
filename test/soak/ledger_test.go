package soak

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
)

// TestLedger shows that the checker finds each kind of violation, and allows an unknown outcome.
func TestLedger(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	early, late := span{at(1), at(2)}, span{at(20), at(21)}
	refused := &mysql.MySQLError{Message: "Duplicate entry"}
	lost := errors.New("invalid connection")
	for _, tt := range []struct {
		name           string
		insert, delete write
		copies         int
		wantViolation  bool
	}{
		{name: "stored", insert: write{span: early}, copies: 1},
		{name: "lost", insert: write{span: early}, wantViolation: true},
		{name: "duplicated", insert: write{span: early}, copies: 2, wantViolation: true},
		{name: "never inserted", copies: 1, wantViolation: true},
		{name: "refused but stored", insert: write{early, refused}, copies: 1, wantViolation: true},
		{name: "in doubt and stored", insert: write{early, lost}, copies: 1},
		{name: "in doubt and missing", insert: write{early, lost}},
		{name: "from the future", insert: write{span: late}, copies: 1, wantViolation: true},
		{name: "deleted", insert: write{span: early}, delete: write{span: early}},
		{name: "undeleted", insert: write{span: early}, delete: write{span: early}, copies: 1, wantViolation: true},
		{name: "deleted too soon", insert: write{span: early}, delete: write{span: late}, wantViolation: true},
	} {
		l := newLedger()
		l.inserts["k"] = tt.insert
		l.deletes["k"] = tt.delete
		got := l.violations(strings.Fields(strings.Repeat("k ", tt.copies)), at(10), at(11))
		if (len(got) > 0) != tt.wantViolation {
			t.Errorf("%s: %v", tt.name, got)
		}
	}
}
