module ticketing

go 1.23
