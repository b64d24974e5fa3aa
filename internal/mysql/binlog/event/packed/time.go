// Package packed decodes the binary encodings of temporal types, DECIMAL and MySQL JSON in row
// events. It produces the text that the server would print, and SQL literals that reproduce the
// values. Package binlog/event handles column metadata.
package packed

import "encoding/binary"

// The temporal formats are those of MySQL's my_time library. Since 5.6, values are big-endian
// integers followed by as many fractional bytes as the column's precision needs. Older versions
// pack the fields as decimal digits. Callers must ensure that raw has the correct size for the
// type.

const maxFractionDigits = 6 // fractional seconds precision

// LittleEndian decodes b, which has at most 8 bytes, as a little-endian integer.
func LittleEndian(b []byte) uint64 {
	switch len(b) {
	case 1:
		return uint64(b[0])
	case 2:
		return uint64(binary.LittleEndian.Uint16(b))
	case 4:
		return uint64(binary.LittleEndian.Uint32(b))
	case 8:
		return binary.LittleEndian.Uint64(b)
	}
	var v uint64
	for i, x := range b {
		v |= uint64(x) << (8 * i)
	}
	return v
}

// BigEndian decodes b, which has at most 8 bytes, as a big-endian integer.
func BigEndian(b []byte) uint64 {
	var v uint64
	for _, x := range b {
		v = v<<8 | uint64(x)
	}
	return v
}

// AppendYear appends the text of a YEAR, which is one byte.
func AppendYear(dst, raw []byte) []byte {
	if raw[0] == 0 {
		return append(dst, "0000"...)
	}
	return appendNumber(dst, 1900+int(raw[0]), 4)
}

// AppendDate appends the text of a DATE, which has 3 bytes.
func AppendDate(dst, raw []byte) []byte {
	m := dateOf(raw)
	return m.appendDate(dst)
}

// AppendTime appends the text of a TIME (3 bytes plus fraction).
func AppendTime(dst, raw []byte, digits int) []byte {
	m := timeOf(raw)
	return m.appendClock(dst, digits)
}

// AppendDateTime appends the text of a DATETIME (5 bytes plus fraction).
func AppendDateTime(dst, raw []byte, digits int) []byte {
	m := dateTimeOf(raw)
	return m.appendDateTime(dst, digits)
}

// AppendTimestamp appends the text of a TIMESTAMP (4 bytes plus fraction) in UTC.
func AppendTimestamp(dst, raw []byte, digits int) []byte {
	m := timestampOf(BigEndian(raw[:4]), fraction(raw[4:]))
	return m.appendDateTime(dst, digits)
}

// AppendOldTime appends the text of a pre-5.6 TIME (3 bytes).
func AppendOldTime(dst, raw []byte) []byte {
	m := oldTimeOf(raw)
	return m.appendClock(dst, 0)
}

// AppendOldDateTime appends the text of a pre-5.6 DATETIME (8 bytes).
func AppendOldDateTime(dst, raw []byte) []byte {
	m := oldDateTimeOf(raw)
	return m.appendDateTime(dst, 0)
}

// AppendOldTimestamp appends the text of a pre-5.6 TIMESTAMP (4 bytes) in UTC.
func AppendOldTimestamp(dst, raw []byte) []byte {
	m := timestampOf(LittleEndian(raw), 0)
	return m.appendDateTime(dst, 0)
}

// temporal is a date and a time of day, or a TIME.
type temporal struct {
	negative          bool
	year, month, day  int
	hour, minute, sec int
	micros            int
}

// appendNumber appends n with at least width digits.
func appendNumber(dst []byte, n, width int) []byte {
	var buf [20]byte
	at := len(buf)
	for n > 0 || width > 0 {
		at--
		buf[at] = byte('0' + n%10)
		n /= 10
		width--
	}
	return append(dst, buf[at:]...)
}

// digit returns the last decimal digit of n as ASCII.
func digit(n int) byte { return '0' + byte(uint(n)%10) }

func (m *temporal) appendDate(dst []byte) []byte {
	return append(dst, digit(m.year/1000), digit(m.year/100), digit(m.year/10), digit(m.year), '-',
		digit(m.month/10), digit(m.month), '-', digit(m.day/10), digit(m.day))
}

// appendClock appends the time of day with the given number of fractional digits.
func (m *temporal) appendClock(dst []byte, digits int) []byte {
	if m.negative {
		dst = append(dst, '-')
	}
	if m.hour > 99 {
		dst = appendNumber(dst, m.hour/100, 0)
	}
	dst = append(dst, digit(m.hour/10), digit(m.hour), ':', digit(m.minute/10), digit(m.minute), ':',
		digit(m.sec/10), digit(m.sec))
	if digits == 0 {
		return dst
	}
	dst = append(dst, '.')
	at := len(dst)
	return appendNumber(dst, m.micros, maxFractionDigits)[:at+digits]
}

func (m *temporal) appendDateTime(dst []byte, digits int) []byte {
	return m.appendClock(append(m.appendDate(dst), ' '), digits)
}

// setDay unpacks a date encoded as (year*13+month)<<5 | day.
func (m *temporal) setDay(n uint64) {
	m.year, m.month, m.day = int(n>>5/13), int(n>>5%13), int(n&31)
}

// setClock unpacks a time encoded as hour<<12 | minute<<6 | second.
func (m *temporal) setClock(n uint64) {
	m.hour, m.minute, m.sec = int(n>>12), int(n>>6&63), int(n&63)
}

// fraction converts fractional seconds, stored with two digits of precision per byte, to
// microseconds.
func fraction(b []byte) int {
	n := int(BigEndian(b))
	for i := len(b); i < 3; i++ {
		n *= 100
	}
	return n
}

func dateTimeOf(raw []byte) (m temporal) {
	const sign = 1 << 39
	n := BigEndian(raw[:5]) - sign
	m.setDay(n >> 17 & (1<<22 - 1))
	m.setClock(n & (1<<17 - 1))
	m.micros = fraction(raw[5:])
	return m
}

// timeOf decodes a TIME. The fraction is in the low bytes, and the value is biased by half its
// range so that negative times sort first.
func timeOf(raw []byte) (m temporal) {
	bits := 8 * (len(raw) - 3)
	n := int64(BigEndian(raw)) - 1<<(23+bits)
	if n < 0 {
		m.negative, n = true, -n
	}
	m.setClock(uint64(n) >> bits & (1<<22 - 1))
	m.micros = int(n & (1<<bits - 1))
	for i := len(raw); i < 6; i++ {
		m.micros *= 100
	}
	return m
}

// timestampOf converts a Unix timestamp. A timestamp of 0 represents the zero date.
func timestampOf(secs uint64, micros int) (m temporal) {
	if secs == 0 {
		return temporal{micros: micros}
	}
	m.setUnix(secs)
	m.micros = micros
	return m
}

// setUnix sets the UTC date and time. The calculation starts each year in March so that the leap
// day comes last.
func (m *temporal) setUnix(secs uint64) {
	const (
		day      = 86400
		epoch    = 719468 // days from March 1 of the year 0 to 1970
		era      = 146097 // days in 400 years
		fourYear = 1461
		century  = 36524
	)
	clock := int(secs % day)
	m.hour, m.minute, m.sec = clock/3600, clock/60%60, clock%60
	n := int(secs/day) + epoch
	d := n % era
	y := (d - d/(fourYear-1) + d/century - d/(era-1)) / 365
	d -= 365*y + y/4 - y/100
	month := (5*d + 2) / 153 // 0 is March
	m.day = d - (153*month+2)/5 + 1
	m.month = month + 3
	m.year = y + n/era*400
	if month > 9 {
		m.month -= 12
		m.year++
	}
}

func dateOf(raw []byte) temporal {
	n := int(LittleEndian(raw))
	return temporal{year: n >> 9, month: n >> 5 & 15, day: n & 31}
}

func oldTimeOf(raw []byte) (m temporal) {
	n := int(int32(LittleEndian(raw)<<8)) >> 8
	if n < 0 {
		m.negative, n = true, -n
	}
	m.hour, m.minute, m.sec = n/10000, n/100%100, n%100
	return m
}

func oldDateTimeOf(raw []byte) temporal {
	n := LittleEndian(raw)
	date, clock := int(n/1000000%100000000), int(n%1000000)
	return temporal{
		year: date / 10000, month: date / 100 % 100, day: date % 100, hour: clock / 10000, minute: clock / 100 % 100,
		sec: clock % 100,
	}
}
