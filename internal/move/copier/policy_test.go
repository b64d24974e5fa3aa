package copier

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// TestApplyDDLPolicy checks that applied statements are rewritten to name the target table.
// Statements that would prevent streaming or that involve two tables must never be applied.
func TestApplyDDLPolicy(t *testing.T) {
	table, err := move.NewTable("shop", &catalog.Table{
		Name:    "item",
		Columns: []catalog.Column{{Name: "id", Type: catalog.ParseType("int", "")}},
	})
	if err != nil {
		t.Fatal(err)
	}
	c := &copier{
		Config: Config{
			OnDDL: ApplyDDL, Targets: []Target{{OtherStreams: []string{"other"}}},
			Tables: []Table{{Table: table, ShardingColumns: []string{"id"}}},
		}, targetTables: []*move.Table{table.WithName("depot", "")},
	}
	for text, want := range map[string]string{
		"ALTER TABLE item ADD x INT": "ALTER TABLE `depot`.`item` ADD x INT",
		"alter table `shop` . item add key (id, x), engine = InnoDB": "alter table `depot`.`item` add key (id, x), " +
			"engine = InnoDB",
		"ALTER TABLE item ADD `primary` INT COMMENT 'drop id IGNORE'": "ALTER TABLE `depot`.`item` ADD `primary` INT " +
			"COMMENT 'drop id IGNORE'",
		"TRUNCATE item": "TRUNCATE `depot`.`item`",
		"CREATE UNIQUE INDEX u ON item (x)": "CREATE UNIQUE INDEX u ON " +
			"`depot`.`item` (x)",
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
		"ALTER TABLE item ADD u UUID, ADD serial_no INT": "ALTER TABLE `depot`.`item` ADD u UUID, " +
			"ADD serial_no INT",
		"DROP TABLE item":       "",
		"UPDATE item SET x = 1": "",
		"CREATE TRIGGER t BEFORE INSERT ON item FOR EACH ROW SET @a=1": "",
	} {
		q := tailer.Statement{Database: "shop", Text: text}
		err := c.applyDDLPolicy(&tailer.Txn[[]Change]{}, q, c.checkStatement(q))
		got := ""
		if a, ok := errors.AsType[*ddlEvent](err); ok {
			got = a.text
		}
		if got != want || !errors.Is(err, ErrAltered) {
			t.Errorf("%s: %q is applied, want %q (%v)", text, got, want, err)
		}
	}
}

// TestPeerState checks that a stream proceeds only if its peer is at or past the same statement,
// and waits only if the peer can still reach it.
func TestPeerState(t *testing.T) {
	at := func(table, statement string) *PendingDDL { return &PendingDDL{Table: table, Statement: statement} }
	own := DDLState{Applied: map[string]AppliedDDL{"item": {1, "first"}}, Pending: at("item", "second")}
	same := own.Applied
	for name, tt := range map[string]struct {
		other DDLState
		want  barrierState
	}{
		"replicating rows":           {DDLState{Applied: same}, beforeBarrier},
		"at the previous statement":  {DDLState{Pending: at("item", "first")}, beforeBarrier},
		"altering an unshared table": {DDLState{Applied: same, Pending: at("country", "x")}, beforeBarrier},
		"at the same statement":      {DDLState{Applied: same, Pending: at("item", "second")}, atBarrier},
		"applied the statement": {DDLState{Applied: map[string]AppliedDDL{"item": {2, "second"}}},
			pastBarrier},
		"applied a different statement":  {DDLState{Applied: map[string]AppliedDDL{"item": {2, "other"}}}, divergedDDL},
		"at a different statement":       {DDLState{Applied: same, Pending: at("item", "other")}, divergedDDL},
		"waiting at another table":       {DDLState{Applied: same, Pending: at("word", "x")}, divergedDDL},
		"skipped the previous statement": {DDLState{Pending: at("item", "second")}, divergedDDL},
	} {
		if got := own.peerState(tt.other, func(table string) bool { return table != "country" }); got != tt.want {
			t.Errorf("%s: %d, want %d", name, got, tt.want)
		}
	}
	if p, err := ParseProgress("s", "0-1-9", `{"altering":{"table":"item","at":"`+digest("0-1-5")+`"}}`); err != nil ||
		p.Pending != nil {
		t.Errorf("a stream that has advanced still has pending DDL %v (%v)", p.Pending, err)
	}
}
