package props

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestOnlyEditsRow(t *testing.T) {
	for body, want := range map[string]bool{
		"SET NEW.created = NOW(), NEW.user = @actor":                   true,
		"IF NEW.id IS NULL THEN SET NEW.id = UUID(); END IF":           true,
		"SET NEW.slug = REPLACE(LOWER(NEW.name), ' ', '-')":            true,
		"IF OLD.paid THEN SIGNAL SQLSTATE '45000'; END IF":             true,
		"INSERT INTO other.audit VALUES (NEW.id)":                      false,
		"SET NEW.price = (SELECT price FROM item WHERE id = NEW.item)": false,
		"SET NEW.n = other.f(1)":                                       false,
		"UPDATE (a JOIN b) SET a.n = 1":                                false,
		"CALL p()":                                                     false,
		"SET @n = @n + 1":                                              false,
		"SET NEW.author = USER()":                                      false,
		"SET NEW.author = CURRENT_USER":                                false,
		"SET NEW.at = SYSDATE()":                                       false,
		"SET NEW.n = NEXT VALUE FOR s":                                 false,
		"SET NEW.n = LAST_INSERT_ID(5)":                                false,
		"SET NEW.server = @@server_id":                                 false,
		"":                                                             false, // the server hides it
	} {
		if got := OnlyEditsRow(nil, catalog.Trigger{Body: body}, parse.Mode{MariaDB: true}); got != want {
			t.Errorf("%q: got %t", body, got)
		}
	}
}
