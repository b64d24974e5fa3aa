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
		return 0, serverUTC || zone != ""
	}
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
	return integer(strconv.AppendInt(buf, int64(year), 10)), year >= 1901 && year <= 2155
}

// parseDateTime returns year, month, day, hour, minute and second, and the text after them. It
// accepts fields with delimiters, and runs of 6, 8, 12 or 14 digits.
func parseDateTime(v vindex.Value) (f [6]int, rest []byte, ok bool) {
	digits, rest := cutDigits(bytes.Trim(v.Raw, " "))
	yearWidth, fields := len(digits), 1
	switch len(digits) {
	case 6, 8, 12, 14:
		if !isString(v) && (digits[0] == '0' || v.Kind == vindex.Float) {
			return f, nil, false
		}
		yearWidth = 2 + len(digits)%6
		for at := yearWidth; at < len(digits); at, fields = at+2, fields+1 {
			f[fields] = atoi(digits[at : at+2])
		}
	case 2, 4:
		for ; fields < len(f) && len(rest) > 0; fields++ {
			field, after := cutDigits(rest[1:])
			delimiters := [...]string{1: "-/.", "-/.", " T", ":", ":"}[fields]
			if strings.IndexByte(delimiters, rest[0]) < 0 || len(field) == 0 || len(field) > 2 {
				return f, nil, false
			}
			f[fields], rest = atoi(field), after
		}
	default:
		return f, nil, false
	}
	f[0] = atoi(digits[:yearWidth])
	if yearWidth == 2 {
		f[0] = fullYear(f[0])
	}
	return f, rest, fields == len(f) || fields >= 3 && len(rest) == 0
}

// fraction reads fractional seconds such as ".25" and reduces them to the column's scale. MySQL
// rounds and MariaDB truncates, unless sql_mode says otherwise.
func (c *column) fraction(text []byte, u use) (time.Duration, bool) {
	if len(text) == 0 {
		return 0, true
	}
	digits, rest := cutDigits(text[1:])
	n := number{fraction: digits}
	if text[0] != '.' || len(rest) > 0 || len(digits) > 9 || u == comparison && !n.fits(c.Scale) {
		return 0, false
	}
	d, unit := time.Duration(0), time.Second
	for i := 1; i <= 9; i++ {
		d = d*10 + time.Duration(n.digit(-i)-'0')
		if i <= c.Scale {
			unit /= 10
		}
	}
	if c.mariaDB != c.session.OtherRounding {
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
	f, rest, ok := parseDateTime(v)
	fraction, exact := c.fraction(rest, u)
	if !ok || !exact {
		return v, false
	}
	if f == [6]int{} && len(bytes.Trim(rest, ".0")) == 0 {
		return vindex.Value{Kind: vindex.Text, Raw: append(buf, zeroDateTime[:len(c.layout())]...)}, true
	}
	t := time.Date(f[0], time.Month(f[1]), f[2], f[3], f[4], f[5], 0, time.UTC)
	valid := f[0] > 0 && f == [6]int{t.Year(), int(t.Month()), t.Day(), t.Hour(), t.Minute(), t.Second()}
	if t = t.Add(fraction); !valid || t.Year() > 9999 || c.Kind == value.KindDate && t.Day() != f[2] {
		return v, false
	}
	if unix := t.Unix() - int64(c.offset); c.Base == "timestamp" && (unix < 1 || unix >= 1<<31) {
		return v, false
	}
	return vindex.Value{Kind: vindex.Text, Raw: t.AppendFormat(buf, c.layout())}, true
}

// toUTC converts a result of toDateTime from the session's time zone.
func (c *column) toUTC(v vindex.Value) (vindex.Value, bool) {
	if c.offset == 0 || v.Raw[0] == '0' {
		return v, c.offsetKnown
	}
	t, err := time.Parse(c.layout(), string(v.Raw))
	v.Raw = t.Add(-time.Duration(c.offset)*time.Second).AppendFormat(nil, c.layout())
	return v, err == nil && c.offsetKnown
}

// toTime accepts H:M, H:M:S and HHMMSS.
func (c *column) toTime(v vindex.Value, u use, buf []byte) (vindex.Value, bool) {
	text, negative := bytes.CutPrefix(bytes.Trim(v.Raw, " "), []byte("-"))
	digits, rest := cutDigits(text)
	if len(digits) == 0 || len(digits) > 6 || v.Kind == vindex.Float {
		return v, false
	}
	f, fields := [3]int{atoi(digits)}, 1
	for ; fields < len(f) && len(rest) > 0 && rest[0] == ':'; fields++ {
		if digits, rest = cutDigits(rest[1:]); len(digits) == 0 || len(digits) > 2 {
			return v, false
		}
		f[fields] = atoi(digits)
	}
	if fields == 1 {
		f = [3]int{f[0] / 10000, f[0] / 100 % 100, f[0] % 100}
	}
	d, ok := c.fraction(rest, u)
	d += time.Duration(f[0]*3600+f[1]*60+f[2]) * time.Second
	if !ok || f[1] > 59 || f[2] > 59 || d > 839*time.Hour-time.Second || fields == 2 && len(rest) > 0 {
		return v, false
	}
	if negative && d > 0 {
		buf = append(buf, '-')
	}
	if d < 10*time.Hour {
		buf = append(buf, '0')
	}
	buf = strconv.AppendInt(buf, int64(d/time.Hour), 10)
	buf = time.Time{}.Add(d).AppendFormat(buf, c.layout()[len("2006-01-02 15"):])
	return vindex.Value{Kind: vindex.Text, Raw: buf}, true
}
