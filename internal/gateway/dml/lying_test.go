package dml

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// TestValuesOfServersAreNoSQL covers the values that one shard returns and another gets.
func TestValuesOfServersAreNoSQL(t *testing.T) {
	number := wire.Column{Type: wire.TypeLong}
	for text, want := range map[string]string{"-5": "-5", "0 OR 1": "'0 OR 1'"} {
		if got := columnValue(&number, []byte(text)).AppendSQL(nil, false); string(got) != want {
			t.Errorf("the number %s is %s", text, got)
		}
	}
	row := [][]byte{[]byte("a"), []byte("a"), []byte("latin1'' OR _latin1")}
	got := new(run).stringLiteral(plan.SelectedValue{Bytes: 1}, []wire.Column{{Type: wire.TypeVarString}}, row)
	if string(got) != "_pelorus_malformed x'61'" {
		t.Errorf("the string is %s", got)
	}
	// The comment would hide the WHERE clause of an UPDATE.
	if got, err := exact.AppendLiteral(nil, []byte("5-- "), new(catalog.ParseType("int", ""))); err == nil {
		t.Errorf("the number is %s", got)
	}
}
