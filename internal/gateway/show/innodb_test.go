package show

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

func TestServerCannotInjectThroughColumnName(t *testing.T) {
	forged := wire.Column{Name: "a INT PATH '$')) AS j, secret -- ", Type: wire.TypeLong}
	table := serverTable{columns: []wire.Column{forged}}
	if sql := table.rows().Table("t"); strings.Contains(sql, "secret") {
		t.Errorf("the statement has the server's text: %s", sql)
	}
}
