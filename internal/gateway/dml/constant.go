package dml

import (
	"bytes"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// A value from another shard reaches an assignment as a constant, which a server does not always
// convert as it would the original. This file lists the combinations of type, use and target in
// which both flavors are known to treat the two alike. Any other is refused. The decision is made
// for each value, because only a server knows the type of every expression.

// typeGroup is a set of types that behave alike in a conversion.
type typeGroup uint32

const (
	integers typeGroup = 1 << iota
	decimals
	floats
	doubles
	shortBits
	longBits // BIT(64), or of an unknown length
	years
	dates // DATE, DATETIME and TIMESTAMP
	times
	shortTexts // CHAR and VARCHAR
	longTexts
	shortBytes // BINARY and VARBINARY
	longBytes
	members // ENUM and SET
	documents
	spatials  // also VECTOR
	addresses // MariaDB's UUID, INET4 and INET6

	numbers      = integers | decimals | floats | doubles
	bits         = shortBits | longBits
	temporals    = dates | times
	texts        = shortTexts | longTexts
	binaries     = shortBytes | longBytes
	shortStrings = shortTexts | shortBytes
	anyStrings   = texts | binaries
	anyGroup     = ^typeGroup(0)
)

// storable has the groups of the columns in which a value of each group can be stored.
var storable = map[typeGroup]typeGroup{
	integers: anyGroup,
	decimals: numbers | anyStrings | temporals | years,
	// A TEXT gets 1.1 from a FLOAT column, but a VARCHAR gets 1.100000023841858.
	floats:     numbers | shortStrings,
	doubles:    numbers | anyStrings | temporals,
	shortBits:  numbers | bits,
	longBits:   numbers | bits,
	years:      numbers | shortStrings | years,
	dates:      numbers | anyStrings | temporals | years,
	times:      numbers | anyStrings | temporals,
	shortTexts: anyGroup,
	longTexts:  anyGroup,
	shortBytes: anyGroup &^ members,
	longBytes:  anyGroup &^ members,
	members:    numbers | anyStrings | members | bits | years,
	documents:  numbers | anyStrings | documents,
	spatials:   binaries | spatials,
	addresses:  texts | addresses,
}

// readable has the groups of the operands that each reader accepts.
var readable = map[plan.Reader]struct {
	groups typeGroup
	action string // the start of a refusal, which ends with "a value of this type"
}{
	plan.ReadOtherwise:   {0, "this function or operator of"},
	plan.ReadToStore:     {anyGroup, "storing"}, // storable decides
	plan.ReadForNull:     {anyGroup, "testing"},
	plan.ReadAsCondition: {numbers | bits | years | texts, "testing the truth of"},
	plan.ReadAsNumber:    {numbers | years | texts | documents, "computing with"},
	plan.ReadToNegate:    {numbers, "negating"},
	plan.ReadAsBits:      {integers | bits | members, "a bit operation on"},
	plan.ReadAsCount:     {integers, "counting with"},
	// MySQL rejects most comparisons of a GEOMETRY, but not of its bytes.
	plan.ReadToCompare: {anyGroup &^ (bits | years | spatials), "comparing"},
	plan.ReadToRank:    {anyStrings | temporals | numbers, "GREATEST or LEAST of"},
	// MariaDB takes a BIT(64) for signed if it compares it with a DOUBLE.
	plan.ReadBesideNumber: {numbers | shortBits | years | members, "comparing a number with"},
	plan.ReadBesideDate:   {temporals | texts, "comparing a date with"},
	plan.ReadBesideTime:   {temporals, "comparing a time with"},
	plan.ReadAsString:     {anyStrings | temporals | members | years | numbers, "a string function of"},
	plan.ReadToCollate:    {texts | members, "COLLATE of"},
	plan.ReadAsDate:       {dates, "a date function of"},
	plan.ReadAsDocument:   {documents | texts, "a JSON function of"},
	// The constant of a binary string would show whether it was a BINARY, VARBINARY or BLOB.
	plan.ReadAsElement:  {numbers | dates | texts | members | years | documents, "a JSON document with"},
	plan.ReadToConvert:  {numbers | temporals | texts | documents, "CAST of"},
	plan.ReadAsArgument: {anyStrings | dates | numbers, "a stored function of"},
}

var groupOfKind = map[value.Kind]typeGroup{
	value.KindInt: integers, value.KindUint: integers, value.KindDecimal: decimals, value.KindFloat: floats,
	value.KindDouble: doubles, value.KindBit: longBits, value.KindYear: years, value.KindDate: dates,
	value.KindDateTime: dates, value.KindTime: times, value.KindString: shortTexts, value.KindBytes: shortBytes,
	value.KindEnum: members, value.KindSet: members, value.KindJSON: documents, value.KindGeometry: spatials,
	value.KindVector: spatials, value.KindNull: addresses,
}

// groupOf returns the group of t, or none if t is nil.
func groupOf(t *catalog.Type) typeGroup {
	switch {
	case t == nil:
		return 0
	case strings.HasSuffix(t.Base, "text"):
		return longTexts
	case strings.HasSuffix(t.Base, "blob"):
		return longBytes
	case t.Kind == value.KindBit && t.Length > 0 && t.Length < 64:
		return shortBits
	}
	return groupOfKind[t.Kind]
}

func (f typeGroup) in(set typeGroup) bool { return f&set != 0 }

// checkConstant returns an error unless the constant for v, a value of type source, is known to
// have the effect of the original. isEncoded is true if v is a result of exact.Select.
func checkConstant(use plan.ValueUse, v []byte, source *catalog.Type, isEncoded bool) error {
	if use.Role == plan.RoleReturned {
		return nil
	}
	from, to := groupOf(source), groupOf(use.Target)
	reachesColumn := use.Role == plan.RoleStored || use.Role == plan.RoleChosen
	mayBePrinted := to.in(anyStrings|members) && use.Role != plan.RoleNumber
	hidesFraction := from.in(decimals|temporals) && source.Scale > 0 && !use.ShowsFraction
	isComputedNegative := from == integers && !use.IsPlain && bytes.ContainsRune(v, '-')
	// A server gives the literal NULL in a derived table the type BINARY(0).
	isUntypedNull := v == nil && source.Kind == value.KindBytes && source.Length == 0
	var what string
	switch {
	case v == nil && use.Reader == plan.ReadToCollate && use.Column == nil:
		what = "COLLATE of a computed NULL" // its constant has no character set to be checked
	case isUntypedNull && use.Reader != plan.ReadOtherwise:
		return nil
	case !from.in(readable[use.Reader].groups):
		what = readable[use.Reader].action + " a value of this type"
	case from == floats && use.Role == plan.RoleOperand: // its text would have other digits
		what = "this function of a FLOAT"
	case use.Reader == plan.ReadToNegate && from == integers && len(v) >= len("9223372036854775808"):
		what = "negating an integer of this size" // only a column would be out of range
	case mayBePrinted && use.MayBeParsed && from.in(anyStrings|members|documents):
		what = "storing as text the result of this function of a string"
	case v == nil && !from.in(addresses|spatials): // MariaDB checks these types even for NULL
		return nil
	case reachesColumn && to != 0 && !isStorable(use, source):
		what = "storing a value of this type in a column of type " + use.Target.Base
	case reachesColumn && to.in(bits) && isComputedNegative:
		what = "storing a computed negative number in a BIT column"
	case mayBePrinted && hidesFraction:
		what = "storing as text a fraction that this function computes"
	// A server may drop the warning for a constant, which strict mode would make an error.
	case use.Reader == plan.ReadAsNumber && from.in(texts) && !numberText.Match(v):
		what = "computing with a string that is not a number"
	case use.Reader == plan.ReadBesideDate && from.in(texts) && !isDateText(v):
		what = "comparing a date with a string that is not in the form YYYY-MM-DD hh:mm:ss"
	case use.Reader == plan.ReadBesideNumber && from.in(floats|doubles) && skipsIntegers(v):
		what = "comparing a floating-point number of this size"
	default:
		what = specialValue(use, v, source, isEncoded)
	}
	if what == "" {
		return nil
	}
	return errNoConstant(what)
}

// numberText matches the strings that a server reads as numbers without a warning.
var numberText = regexp.MustCompile(`^( *[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]{1,2})? *)?$`)

// isDateText reports whether v is a valid date, with or without a time, as a server prints it.
func isDateText(v []byte) bool {
	_, dateErr := time.Parse(time.DateOnly, string(v))
	_, timeErr := time.Parse(time.DateTime, string(v))
	hasMicroseconds := len(v) <= len(time.DateTime+".000000") && !bytes.ContainsRune(v, ',')
	return dateErr == nil || timeErr == nil && hasMicroseconds
}

// skipsIntegers reports whether v is so large that a DOUBLE cannot tell neighboring integers apart.
// A server compares a BIGINT column with such a constant exactly, but not with such a column.
func skipsIntegers(v []byte) bool {
	text, _ := exact.Scalar(v) // an error leaves no text to parse
	x, err := strconv.ParseFloat(string(text), 64)
	return err != nil || math.Abs(x) >= 1<<53
}

func errNoConstant(what string) error {
	return errcode.New(errcode.Unsupported, "across shards, "+what,
		"convert the value with CAST in the query that reads it, or split the statement")
}

// isStorable reports whether the ordinary values of type source can be stored in use.Target.
func isStorable(use plan.ValueUse, source *catalog.Type) bool {
	from, to := groupOf(source), groupOf(use.Target)
	hasFormat := source.Zerofill || from == doubles && source.Length > 0
	switch {
	case !to.in(storable[from]):
		return false
	case hasFormat: // only a TEXT or BLOB would get it
		return !to.in(longTexts | longBytes)
	case use.IsMySQLCopy && source.Kind == value.KindDate: // MySQL would append a time of day
		return to != integers
	case from.in(temporals|members) && !to.in(from|anyStrings):
		// Each function has its own way to convert its result to another kind of type.
		return use.IsPlain
	}
	return true
}

// specialValue describes a value whose constant differs from it in this use, although those of its
// type usually do not. It returns "" for any other value.
func specialValue(use plan.ValueUse, v []byte, source *catalog.Type, isEncoded bool) string {
	from, to := groupOf(source), groupOf(use.Target)
	// MySQL stores the JSON value true as 1, but as 0 if a function such as COALESCE returns it.
	isComputedDocument := from == documents && (use.Column == nil || use.Role == plan.RoleChosen)
	if isComputedDocument && to.in(numbers) && !bytes.ContainsAny(v[:min(1, len(v))], `"-0123456789`) {
		return "storing a computed JSON value that is no number or string in a numeric column"
	}
	if !from.in(dates | years | floats | doubles) {
		return ""
	}
	v, err := exact.Scalar(v)
	if err != nil { // it has no constant at all, which the caller finds out
		return ""
	}
	isZero := len(bytes.Trim(v, "0.")) == 0
	switch from {
	case dates:
		// Only a string can hold such a date in every SQL mode, and it compares as a string.
		isInvalid := !exact.Comparable(v, source)
		if isEncoded && source.Base == "timestamp" {
			isInvalid = isZero
		}
		// A choice among dates and times would print it with their common type.
		isChosenAsDate := use.Role == plan.RoleChosen && to.in(dates)
		isPassedOn := isChosenAsDate || use.Role == plan.RoleStored && to.in(dates|anyStrings)
		if isInvalid && !(use.IsPlain && isPassedOn) {
			return "converting or computing with a zero or invalid date"
		}
	case years:
		readsNumber := use.Role == plan.RoleNumber || use.Role == plan.RoleStored && !to.in(anyStrings)
		if isZero && !readsNumber {
			return "using the YEAR 0000 as text"
		}
	default:
		isLongDouble := from == doubles && exact.LongDoubleText(v) != nil
		if isLongDouble && use.IsMySQLColumn && isPrinted(use) {
			return "using a DOUBLE with this many digits as text"
		}
		// Between columns of one size, MySQL copies the bits, and neither rounds nor checks them.
		if use.IsMySQLCopy && from == to && !fits(v, source, use.Target) {
			return "copying a number that does not fit a column of type " + use.Target.SQL
		}
	}
	return ""
}

// isPrinted reports whether a server may ask a number for its text. A CHAR or VARCHAR column is
// given the number, and prints it by itself.
func isPrinted(use plan.ValueUse) bool {
	switch to := groupOf(use.Target); use.Role {
	case plan.RoleStored:
		return to.in(longTexts | longBytes)
	case plan.RoleChosen:
		return to.in(anyStrings)
	}
	ranksStrings := use.Reader == plan.ReadToRank && use.Role == plan.RoleOperand
	return use.Reader == plan.ReadAsString || use.Reader == plan.ReadToConvert || ranksStrings
}

// fits reports whether a FLOAT or DOUBLE column of type target stores the number v unchanged.
func fits(v []byte, source, target *catalog.Type) bool {
	size := 64
	if source.Kind == value.KindFloat {
		size = 32
	}
	x, err := strconv.ParseFloat(string(v), size)
	if err != nil || x < 0 && target.Unsigned {
		return false
	}
	if target.Length == 0 || source.SQL == target.SQL {
		return true
	}
	rounded, err := strconv.ParseFloat(strconv.FormatFloat(x, 'f', target.Scale, 64), size)
	return err == nil && rounded == x && math.Abs(x) < math.Pow10(target.Length-target.Scale)
}
