package shardkey

import (
	"bytes"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	dateTimeLayout = "2006-01-02 15:04:05.000000"
	zeroDateTime   = "0000-00-00 00:00:00.000000"
	maxScale       = 6
)

// zoneOffset returns the seconds east of UTC for a value of time_zone. Named zones are unknown,
// because the servers' time zone tables define them.
func zoneOffset(zone string, serverUTC bool) (seconds int, known bool) {
	if zone == "" || zone == "utc" {
		// An unset zone is the server's default, which is known only if it is UTC.
		return 0, serverUTC || zone != ""
	}
	// An offset has the form +05:30. A name fails to parse.
	h, m, _ := strings.Cut(zone[1:], ":")
	hours, errHours := strconv.Atoi(h)
	minutes, errMinutes := strconv.Atoi(m)
	seconds = hours*3600 + minutes*60
	if zone[0] == '-' {
		seconds = -seconds
	}
	return seconds, errHours == nil && errMinutes == nil
}

// fullYear expands a two-digit year.
func fullYear(year int) int {
	if year < 70 {
		return 2000 + year
	}
	return 1900 + year
}

func toYear(v vindex.Value, buf []byte) (vindex.Value, bool) {
	digits, rest := cutDigits(v.Raw)
	if len(rest) > 0 || len(digits) == 0 || len(digits) > 4 {
		return v, false
	}
	year := atoi(digits)
	switch {
	case year == 0: // the strings '0' and '00' mean 2000 in some contexts
		return vindex.Value{Kind: vindex.Uint, Raw: append(buf, "0000"...)}, !isString(v) || len(digits) == 4
	case len(digits) <= 2:
		year = fullYear(year)
	}
	// Outside the range of YEAR, the result depends on sql_mode.
	return integer(strconv.AppendInt(buf, int64(year), 10)), year >= 1901 && year <= 2155
}

// parseDateTime returns year, month, day, hour, minute and second, and the text after them. It
// accepts fields with delimiters, and runs of 6, 8, 12 or 14 digits.
func parseDateTime(v vindex.Value) (fields [6]int, rest []byte, ok bool) {
	digits, rest := cutDigits(bytes.Trim(v.Raw, " "))
	yearWidth := len(digits)
	found := 1 // number of fields, starting with the year
	switch len(digits) {
	case 6, 8, 12, 14: // [YY]YYMMDD[hhmmss]
		// A number loses its leading zeros, and a float its exact digits.
		if !isString(v) && (digits[0] == '0' || v.Kind == vindex.Float) {
			return fields, nil, false
		}
		yearWidth = 2 + len(digits)%6
		for at := yearWidth; at < len(digits); at += 2 {
			fields[found] = atoi(digits[at : at+2])
			found++
		}
	case 2, 4:
		// Servers accept more delimiters than these, but not all in the same way.
		delimitersBefore := [...]string{1: "-/.", "-/.", " T", ":", ":"}
		for ; found < len(fields) && len(rest) > 0; found++ {
			field, after := cutDigits(rest[1:])
			if strings.IndexByte(delimitersBefore[found], rest[0]) < 0 || len(field) == 0 || len(field) > 2 {
				return fields, nil, false
			}
			fields[found] = atoi(field)
			rest = after
		}
	default:
		return fields, nil, false
	}
	fields[0] = atoi(digits[:yearWidth])
	if yearWidth == 2 {
		fields[0] = fullYear(fields[0])
	}
	// The date must be complete, and only seconds can have a fraction.
	return fields, rest, found == len(fields) || found >= 3 && len(rest) == 0
}

// fraction reads fractional seconds such as ".25" and reduces them to the column's scale. MySQL
// rounds and MariaDB truncates, unless sql_mode says otherwise.
func (c *column) fraction(text []byte, u use) (time.Duration, bool) {
	const nanosecondDigits = 9
	if len(text) == 0 {
		return 0, true
	}
	digits, rest := cutDigits(text[1:])
	if text[0] != '.' || len(rest) > 0 || len(digits) > nanosecondDigits {
		return 0, false
	}
	n := number{fraction: digits}
	if u == comparison && !n.fits(c.Scale) { // a comparison need not round as an assignment does
		return 0, false
	}
	var d time.Duration
	unit := time.Second // of the column's last digit
	for i := 1; i <= nanosecondDigits; i++ {
		d = d*10 + time.Duration(n.digit(-i)-'0')
		if i <= c.Scale {
			unit /= 10
		}
	}
	if truncates := c.mariaDB != c.session.OtherRounding; truncates {
		return d.Truncate(unit), true
	}
	// Whether a server rounds to microseconds first depends on the type of the value.
	return d.Round(unit), d.Round(unit) == d.Round(time.Microsecond).Round(unit)
}

// layout returns the format of the column's values.
func (c *column) layout() string {
	switch {
	case c.Kind == value.KindDate:
		return time.DateOnly
	case c.Scale == 0:
		return time.DateTime
	}
	return dateTimeLayout[:len(time.DateTime)+1+min(c.Scale, maxScale)]
}

// toDateTime handles valid dates and the zero date. What a server stores for others depends on
// sql_mode.
func (c *column) toDateTime(v vindex.Value, u use, buf []byte) (vindex.Value, bool) {
	fields, rest, ok := parseDateTime(v)
	fraction, exact := c.fraction(rest, u)
	if !ok || !exact {
		return v, false
	}
	if fields == [6]int{} && len(bytes.Trim(rest, ".0")) == 0 {
		return vindex.Value{Kind: vindex.Text, Raw: append(buf, zeroDateTime[:len(c.layout())]...)}, true
	}
	// time.Date turns February 30 into a day of March, so an invalid date comes back changed.
	year, day := fields[0], fields[2]
	t := time.Date(year, time.Month(fields[1]), day, fields[3], fields[4], fields[5], 0, time.UTC)
	if year == 0 || fields != [6]int{t.Year(), int(t.Month()), t.Day(), t.Hour(), t.Minute(), t.Second()} {
		return v, false
	}
	// Rounding the fraction may carry beyond the last year, or change the day of a DATE.
	t = t.Add(fraction)
	if t.Year() > 9999 || c.Kind == value.KindDate && t.Day() != day {
		return v, false
	}
	// This is the range of TIMESTAMP that all servers have.
	if unix := t.Unix() - int64(c.offset); c.Base == "timestamp" && (unix < 1 || unix >= 1<<31) {
		return v, false
	}
	return vindex.Value{Kind: vindex.Text, Raw: t.AppendFormat(buf, c.layout())}, true
}

// toUTC converts a result of toDateTime from the session's time zone.
func (c *column) toUTC(v vindex.Value) (vindex.Value, bool) {
	// The zero timestamp is the same in every zone.
	if c.offset == 0 || v.Raw[0] == '0' {
		return v, c.offsetKnown
	}
	t, err := time.Parse(c.layout(), string(v.Raw))
	v.Raw = t.Add(-time.Duration(c.offset)*time.Second).AppendFormat(nil, c.layout())
	return v, err == nil && c.offsetKnown
}

// toTime accepts H:M, H:M:S and HHMMSS.
func (c *column) toTime(v vindex.Value, u use, buf []byte) (vindex.Value, bool) {
	const maxTime = 838*time.Hour + 59*time.Minute + 59*time.Second
	text, negative := bytes.CutPrefix(bytes.Trim(v.Raw, " "), []byte("-"))
	digits, rest := cutDigits(text)
	if len(digits) == 0 || len(digits) > 6 || v.Kind == vindex.Float {
		return v, false
	}
	fields := [3]int{atoi(digits)}
	found := 1
	for ; found < len(fields) && len(rest) > 0 && rest[0] == ':'; found++ {
		digits, rest = cutDigits(rest[1:])
		if len(digits) == 0 || len(digits) > 2 {
			return v, false
		}
		fields[found] = atoi(digits)
	}
	if found == 1 { // without colons, the last digits are the seconds
		n := fields[0]
		fields = [3]int{n / 10000, n / 100 % 100, n % 100}
	}
	hours, minutes, seconds := fields[0], fields[1], fields[2]
	fractionOfMinute := found == 2 && len(rest) > 0 // 10:30.5
	if minutes > 59 || seconds > 59 || fractionOfMinute {
		return v, false
	}
	d, ok := c.fraction(rest, u)
	d += time.Duration(hours*3600+minutes*60+seconds) * time.Second
	if !ok || d > maxTime {
		return v, false
	}

	if negative && d > 0 {
		buf = append(buf, '-')
	}
	// The hours can exceed 23, so only the rest is formatted like a time of day.
	if d < 10*time.Hour {
		buf = append(buf, '0')
	}
	buf = strconv.AppendInt(buf, int64(d/time.Hour), 10)
	buf = time.Time{}.Add(d).AppendFormat(buf, c.layout()[len("2006-01-02 15"):])
	return vindex.Value{Kind: vindex.Text, Raw: buf}, true
}
