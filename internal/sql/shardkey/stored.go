package shardkey

import (
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// StoredNumber is like Key.Stored for a numeric column that need not have a vindex.
func StoredNumber(def *catalog.Column, v vindex.Value, s Session, mariaDB bool) (vindex.Value, error) {
	k := Key{columns: []column{{name: def.Name, session: s}}}
	k.columns[0].bind(&def.Type, mariaDB, true)
	return k.Stored(0, v)
}
