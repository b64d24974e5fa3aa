package exec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// sameShape returns an error unless two shards answered a query with the same columns. It catches
// differences that the catalog does not know, such as on a replica that has yet to apply DDL.
func sameShape(a, b []wire.Column) error {
	sameColumn := func(x, y wire.Column) bool {
		// An expression is named after its text, which can differ between the shards' queries.
		isExpression := x.OrgName == "" || y.OrgName == ""
		return isExpression || strings.EqualFold(x.Name, y.Name)
	}
	if slices.EqualFunc(a, b, sameColumn) {
		return sameTypes(a, b)
	}
	list := func(columns []wire.Column) string {
		names := make([]string, len(columns))
		for i := range columns {
			names[i] = columns[i].Name
		}
		return fmt.Sprintf("(%.120s)", strings.Join(names, ", "))
	}
	return errcode.New(errcode.SchemaDrift, "the columns of the result", list(a)+" and "+list(b))
}

// sameTypes returns an error unless the values of each column of b can be compared and sent as
// values of that column of a.
func sameTypes(a, b []wire.Column) error {
	for i := range a {
		x, y := formatOf(&a[i]), formatOf(&b[i])
		x.stored, y.stored = storageOf(&a[i]), storageOf(&b[i])
		isKnown := x.class != "" && y.class != ""
		// GROUP BY and DISTINCT would keep 1.5 apart from 1.50.
		scalesDiffer := x.hasScale && y.hasScale && x.scale != y.scale
		classesDiffer := isKnown && x.class != y.class
		storageDiffers := x.stored != "" && y.stored != "" && x.stored != y.stored
		if classesDiffer || scalesDiffer || storageDiffers {
			return errcode.New(errcode.SchemaDrift, fmt.Sprintf("the type of column %d of the result", i+1),
				x.String()+" and "+y.String())
		}
	}
	return nil
}

// valueFormat is the part of a column's type that does not depend on the execution plan. A
// temporary table on one shard can widen an integer, turn it into a DECIMAL, or make a string a
// TEXT, so those differences do not count. The protocol does not report the collation of a column,
// nor the members of an ENUM.
type valueFormat struct {
	// class is empty if the plan can change even that.
	class string
	// scale is the number of digits after the point.
	scale    byte
	hasScale bool
	// stored is the result of storageOf.
	stored string
}

func (f valueFormat) String() string {
	if f.hasScale {
		return fmt.Sprintf("%s with %d decimals", f.class, f.scale)
	}
	return cmp.Or(f.stored, f.class)
}

func formatOf(c *wire.Column) valueFormat {
	const maxDecimalDigits, maxDecimalScale, maxTimeScale = 65, 30, 6
	timeFormat := func(class string) valueFormat {
		return valueFormat{class: class, scale: c.Decimals, hasScale: c.Decimals <= maxTimeScale}
	}
	switch TypeOf(c).Kind() {
	case value.KindNull, value.KindBit: // a temporary table stores them as a string and as an integer
		return valueFormat{}
	case value.KindInt, value.KindUint, value.KindYear:
		return valueFormat{class: "an exact number", hasScale: true}
	case value.KindDecimal:
		// A temporary table gives up decimals if a result could have more digits than a column.
		fitsColumn := c.Length < maxDecimalDigits && c.Decimals < maxDecimalScale
		return valueFormat{class: "an exact number", scale: c.Decimals, hasScale: fitsColumn}
	case value.KindFloat, value.KindDouble:
		return valueFormat{class: "a floating-point number"}
	case value.KindDate:
		return valueFormat{class: "a date"}
	case value.KindDateTime:
		return timeFormat("a date and time")
	case value.KindTime:
		return timeFormat("a time")
	}
	return valueFormat{class: "a string"}
}

// storageOf tells apart types that sort or print differently, but that only a table's own column
// keeps in every plan. It returns "" for all others.
func storageOf(c *wire.Column) string {
	switch kind := TypeOf(c).Kind(); {
	case c.OrgName == "" || c.Schema == "":
	case kind == value.KindEnum, kind == value.KindSet:
		return "an ENUM or SET"
	case IsUUIDOrAddress(c):
		return "a UUID or an address"
	case kind == value.KindBytes:
		return "a binary string"
	case kind == value.KindString:
		return "a text"
	case kind == value.KindFloat:
		return "a FLOAT"
	case kind == value.KindDouble:
		return "a DOUBLE"
	case kind == value.KindBit:
		return "a BIT"
	case kind == value.KindInt, c.Type == wire.TypeTiny: // a BIT becomes a wide unsigned integer
		return "an integer"
	}
	return ""
}
