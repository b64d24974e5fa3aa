package constraint

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// CheckReplicable refuses an ALTER TABLE that fills a new column with values that differ between
// servers. MariaDB logs it as a statement, so replicas and restores would compute other values.
// MySQL refuses it by itself.
func CheckReplicable(sql []byte, mode parse.Mode) error {
	t := tokenize(sql, mode)
	if !mode.MariaDB || !t.is("ALTER") {
		return nil
	}
	t.through("TABLE")
	for _, item := range t.items() {
		item.through("ADD")
		item.accept("COLUMN")
		columns := []*tokens{item}
		if item.is("(") {
			columns = item.group().items()
		}
		for _, column := range columns {
			column.through("DEFAULT")
			if !column.empty() && varies(column.text(), mode) {
				return errcode.New(errcode.UnsafeDefault)
			}
		}
	}
	return nil
}
