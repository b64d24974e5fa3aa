package ddl

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestAssess(t *testing.T) {
	keyed := &catalog.Table{
		Engine: "InnoDB", Columns: []catalog.Column{{Name: "id", AutoIncrement: true}, {Name: "v"}},
		Indexes:  []catalog.Index{{Name: "PRIMARY", Unique: true, Parts: []catalog.IndexPart{{Column: "id"}}}},
		Triggers: []catalog.Trigger{{Name: "stamp", Body: "SET NEW.v = 1"}},
	}
	keyless := &catalog.Table{Engine: "InnoDB", Columns: []catalog.Column{{Name: "v", Nullable: true}}}
	const breaksTrigger = "trigger stamp uses column v, which the statement removes"
	for _, c := range []struct {
		table   *catalog.Table
		clauses string
		want    Assessment
	}{
		{keyed, "MODIFY v bigint, ALGORITHM = COPY", Assessment{}},
		{keyed, "CHANGE v V int", Assessment{}},
		{keyed, "CHANGE id k bigint AUTO_INCREMENT", Assessment{}},
		{keyed, "ADD FOREIGN KEY (v) REFERENCES shop.p (id)", Assessment{}},
		{keyed, "DROP id, ADD k serial", Assessment{Blocks: true, Numbers: true}},
		{keyed, "DROP v", Assessment{Obstacle: breaksTrigger}},
		{keyed, "RENAME COLUMN v TO w", Assessment{Obstacle: breaksTrigger}},
		{keyed, "ENGINE = MyISAM", Assessment{Obstacle: "the new definition must use InnoDB"}},
		{keyed, "ADD FOREIGN KEY (v) REFERENCES x.p (id)",
			Assessment{Obstacle: "a new foreign key refers to database x"}},
		{keyless, "ADD id bigint AUTO_INCREMENT PRIMARY KEY FIRST", Assessment{Blocks: true, Numbers: true}},
		{keyless, "MODIFY v int AUTO_INCREMENT UNIQUE", Assessment{Blocks: true, Numbers: true}},
		{&catalog.Table{Engine: "MyISAM"}, "FORCE",
			Assessment{Obstacle: "it is not an ordinary InnoDB table", Blocks: true}},
	} {
		a, err := ParseAlter("ALTER TABLE t "+c.clauses, parse.Mode{})
		if err != nil {
			t.Fatalf("%s: %v", c.clauses, err)
		}
		if got := a.Assess("shop", c.table); got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.clauses, got, c.want)
		}
	}
}

func TestTriggerColumns(t *testing.T) {
	const body = "IF new.a <> `OLD` . `b c` THEN SET NEW.order = 'NEW.d', NEW.1st = x.old.e; /* OLD.f */ END IF"
	if got := TriggerColumns([]byte(body), parse.Mode{}); !slices.Equal(got, []string{"a", "b c", "order", "1st"}) {
		t.Errorf("got %q", got)
	}
}

func TestMethods(t *testing.T) {
	for sql, want := range map[string]string{
		"ALTER TABLE t ADD a int":                               "",
		"ALTER TABLE t lock none, ADD a int, ALGORITHM=INPLACE": "lock none, ALGORITHM=INPLACE, ",
		"ALTER TABLE t LOCK = NONE PARTITION BY KEY ()":         "LOCK = NONE ",
		"CREATE INDEX i ON t (a) ALGORITHM = COPY LOCK = NONE":  "ALGORITHM = COPY, LOCK = NONE, ",
	} {
		a, err := ParseAlter(sql, parse.Mode{})
		if err != nil {
			t.Fatal(err)
		}
		if a.Methods() != want || a.ForbidsBlocking() != (want != "") {
			t.Errorf("%s: got %q, %v", sql, a.Methods(), a.ForbidsBlocking())
		}
	}
}
