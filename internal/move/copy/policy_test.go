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
	c := &copier{Config: Config{OnDDL: ApplyDDL, Targets: []Target{{Others: []string{"other"}}}, Tables: []Table{{Table: table, Fixed: []string{"id"}}}}, into: []*move.Table{table.As("depot", "")}}
	for text, want := range map[string]string{
		"ALTER TABLE item ADD x INT":                                  "ALTER TABLE `depot`.`item` ADD x INT",
		"alter table `shop` . item add key (id, x), engine = InnoDB":  "alter table `depot`.`item` add key (id, x), engine = InnoDB",
		"ALTER TABLE item ADD `primary` INT COMMENT 'drop id IGNORE'": "ALTER TABLE `depot`.`item` ADD `primary` INT COMMENT 'drop id IGNORE'",
		"TRUNCATE item":                                                     "TRUNCATE `depot`.`item`",
		"CREATE UNIQUE INDEX u ON item (x)":                                 "CREATE UNIQUE INDEX u ON `depot`.`item` (x)",
		"DROP INDEX u ON shop.item":                                         "DROP INDEX u ON `depot`.`item`",
		"ALTER TABLE item DROP ids":                                         "ALTER TABLE `depot`.`item` DROP ids",
		"ALTER TABLE item MODIFY `ID` BIGINT":                               "",
		"ALTER TABLE item RENAME COLUMN id TO no":                           "",
		"ALTER TABLE item DROP PRIMARY KEY":                                 "",
		"DROP INDEX `PRIMARY` ON item":                                      "",
		"ALTER TABLE item ENGINE=MyISAM":                                    "",
		"ALTER TABLE item ADD n INT AUTO_INCREMENT UNIQUE":                  "",
		"ALTER TABLE item ADD FOREIGN KEY (x) REFERENCES other (id)":        "",
		"ALTER IGNORE TABLE item ADD UNIQUE (x)":                            "",
		"ALTER TABLE item RENAME TO thing":                                  "",
		"ALTER TABLE item EXCHANGE PARTITION p WITH TABLE other":            "",
		"ALTER TABLE item CONVERT TABLE other TO PARTITION p VALUES IN (1)": "",
		"ALTER TABLE item MODIFY item.id BIGINT":                            "",
		"ALTER TABLE item ENGINE`MyISAM`":                                   "",
		"ALTER TABLE item ADD u UUID DEFAULT UUID()":                        "",
		"ALTER TABLE item ADD at DATETIME DEFAULT CURRENT_TIMESTAMP":        "",
		"ALTER TABLE item ADD u UUID, ADD serial_no INT":                    "ALTER TABLE `depot`.`item` ADD u UUID, ADD serial_no INT",
		"DROP TABLE item":                                                   "",
		"UPDATE item SET x = 1":                                             "",
		"CREATE TRIGGER t BEFORE INSERT ON item FOR EACH ROW SET @a=1":      "",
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

// TestStands: a stream goes on only beside or behind one with the very same statement, and waits only for one that can still come.
func TestStands(t *testing.T) {
	at := func(table, statement string) *Altering { return &Altering{Table: table, Statement: statement} }
	own := Alterations{Altered: map[string]Altered{"item": {1, "first"}}, Altering: at("item", "second")}
	same := own.Altered
	for name, tt := range map[string]struct {
		other Alterations
		want  standing
	}{
		"it follows rows":                   {Alterations{Altered: same}, coming},
		"it is still at the one before":     {Alterations{Altering: at("item", "first")}, coming},
		"it alters a table of its own":      {Alterations{same, at("country", "x")}, coming},
		"it stands before the same":         {Alterations{same, at("item", "second")}, beside},
		"it has run it":                     {Alterations{Altered: map[string]Altered{"item": {2, "second"}}}, past},
		"it has run another one":            {Alterations{Altered: map[string]Altered{"item": {2, "other"}}}, astray},
		"it stands before another one":      {Alterations{same, at("item", "other")}, astray},
		"it waits at another table":         {Alterations{same, at("word", "x")}, astray},
		"it has ignored the one before too": {Alterations{Altering: at("item", "second")}, astray},
	} {
		if got := own.stands(tt.other, func(table string) bool { return table != "country" }); got != tt.want {
			t.Errorf("%s: %d, want %d", name, got, tt.want)
		}
	}
	if p, err := parseProgress("s", "0-1-9", `{"altering":{"table":"item","at":"`+digest("0-1-5")+`"}}`); err != nil || p.Altering != nil {
		t.Errorf("a stream that has gone on still stands before %v (%v)", p.Altering, err)
	}
}
