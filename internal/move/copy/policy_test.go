package copy

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/feed"
)

// TestByPolicy: what is applied names the targets' table; what would leave a table that can't be followed, or concerns two, never is.
func TestByPolicy(t *testing.T) {
	table, err := move.NewTable("shop", "item", []move.Column{{Name: "id", Type: "int"}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	c := &copier{Config: Config{OnDDL: ApplyDDL, Tables: []Table{{Table: table, Fixed: []string{"id"}}}}, into: []*move.Table{table.As("depot", "")}}
	for text, want := range map[string]string{
		"ALTER TABLE item ADD x INT":                                  "ALTER TABLE `depot`.`item` ADD x INT",
		"alter table `shop` . item add key (id, x), engine = InnoDB":  "alter table `depot`.`item` add key (id, x), engine = InnoDB",
		"ALTER TABLE item ADD `primary` INT COMMENT 'drop id IGNORE'": "ALTER TABLE `depot`.`item` ADD `primary` INT COMMENT 'drop id IGNORE'",
		"TRUNCATE item":                                                "TRUNCATE `depot`.`item`",
		"CREATE UNIQUE INDEX u ON item (x)":                            "CREATE UNIQUE INDEX u ON `depot`.`item` (x)",
		"DROP INDEX u ON shop.item":                                    "DROP INDEX u ON `depot`.`item`",
		"ALTER TABLE item DROP ids":                                    "ALTER TABLE `depot`.`item` DROP ids",
		"ALTER TABLE item MODIFY `ID` BIGINT":                          "",
		"ALTER TABLE item RENAME COLUMN id TO no":                      "",
		"ALTER TABLE item DROP PRIMARY KEY":                            "",
		"DROP INDEX `PRIMARY` ON item":                                 "",
		"ALTER TABLE item ENGINE=MyISAM":                               "",
		"ALTER TABLE item ADD n INT AUTO_INCREMENT UNIQUE":             "",
		"ALTER TABLE item ADD FOREIGN KEY (x) REFERENCES other (id)":   "",
		"ALTER IGNORE TABLE item ADD UNIQUE (x)":                       "",
		"ALTER TABLE item RENAME TO thing":                             "",
		"ALTER TABLE item EXCHANGE PARTITION p WITH TABLE other":       "",
		"DROP TABLE item":                                              "",
		"UPDATE item SET x = 1":                                        "",
		"CREATE TRIGGER t BEFORE INSERT ON item FOR EACH ROW SET @a=1": "",
	} {
		q := feed.Statement{Database: "shop", Text: text}
		err := c.byPolicy(&feed.Txn[[]Change]{}, q, c.statement(q))
		got := ""
		if a, ok := errors.AsType[*alteration](err); ok {
			got = a.text
		}
		if got != want || !errors.Is(err, ErrAltered) {
			t.Errorf("%s: %q is applied, want %q (%v)", text, got, want, err)
		}
	}
}
