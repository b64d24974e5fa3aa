package trash

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestWhyUncopyable(t *testing.T) {
	const hash = `"type": "hash"`
	const lookup = `"type": "lookup_unique", "params": {"table": "shop.l", "from": "id", "to": "keyspace_id"}`
	for _, c := range []struct{ vindex, options, want string }{
		{hash, "ENGINE=InnoDB", ""},
		{hash, "ENGINE=MRG_MyISAM", "t is not an ordinary table"},
		{hash, "ENGINE=InnoDB WITH SYSTEM VERSIONING", "t is not an ordinary table"},
		{lookup, "ENGINE=InnoDB", "a lookup vindex places t"},
	} {
		doc, err := vschema.Parse(`{"sharded": true, "vindexes": {"v": {` + c.vindex +
			`}}, "tables": {"t": {"column_vindexes": [{"column": "id", "name": "v"}]}}}`)
		if err != nil {
			t.Fatal(err)
		}
		kept := &tabletv1.KeptTable{
			Name: new("t"), HasRows: new(true), Definition: []byte("CREATE TABLE t (id int) " + c.options),
		}
		if got := whyUncopyable(doc, kept); got != c.want {
			t.Errorf("%v: got %q", c, got)
		}
	}
}
