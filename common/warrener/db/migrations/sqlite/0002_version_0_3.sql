ALTER TABLE workers ADD COLUMN gossip_attributes TEXT;
ALTER TABLE workers ADD COLUMN gossip_load DOUBLE;
