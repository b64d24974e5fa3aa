package digests

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// TestShapeOfStoredCode checks that a statement of stored code has one digest on all gateways.
func TestShapeOfStoredCode(t *testing.T) {
	shapeWith := func(secret string) *Shape {
		return NewShape([]byte("INSERT INTO t SELECT @`"+props.HiddenPrefix+secret+".0` FROM u"), parse.Mode{})
	}
	const secret = "7f26659000ac47e7ba9db08e"
	first, second := shapeWith(secret), shapeWith("a99f49d5dc420f5d75829cb3")
	if first.ID != second.ID {
		t.Errorf("%q and %q have different digests", first.Text, second.Text)
	}
	if strings.Contains(first.Text+first.Sample, secret) {
		t.Errorf("%q or %q has the secret", first.Text, first.Sample)
	}
}
